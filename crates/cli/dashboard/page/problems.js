// @ts-check
// The leader's list of problems. The page has no rules of its own.

import { json, keyOf, resourceOf, rows } from "./api.js";
import { age, element, lines, link, muted, option, parameters, section, state, table } from "./view.js";

/** @typedef {import("./api.js").Item} Item */

const AFFECTED_SHOWN = 5;
const PODS_CHECKED = 50;
/** The kinds that have a page, each with its API version. @type {Map<string, string>} */
const LINKED = new Map(Object.entries({
  Node: "v1", Pod: "v1", Service: "v1", Secret: "v1", ConfigMap: "v1", PersistentVolumeClaim: "v1", PersistentVolume: "v1",
  Deployment: "apps/v1", StatefulSet: "apps/v1", DaemonSet: "apps/v1", ReplicaSet: "apps/v1", Job: "batch/v1", CronJob: "batch/v1",
  HorizontalPodAutoscaler: "autoscaling/v2", Ingress: "networking.k8s.io/v1",
  Gateway: "gateway.networking.k8s.io/v1", HTTPRoute: "gateway.networking.k8s.io/v1", GRPCRoute: "gateway.networking.k8s.io/v1",
}));

/** As of the last refresh. `doubt` says why it is not current. @type {{problems: Item[], doubt: string, isForbidden: boolean}} */
export const known = { problems: [], doubt: "", isForbidden: false };

/** @param {string} namespace */
export const readProblems = (namespace, since = "") => json(`/problems/?${new URLSearchParams({ namespace, since })}`);

/** The open problems of an object, the worst first. @param {Item} item */
export function problemsOf({ kind, metadata }) {
  const isIt = (/** @type {Item} */ one) => one.kind === kind && one.name === metadata.name && (one.namespace ?? "") === (metadata.namespace ?? "");
  return known.problems.filter((one) => one.severity !== "Notice" && (isIt(one.object) || one.affected.some((/** @type {Item} */ { object }) => isIt(object))));
}

/** @param {Item} problem */
export const toneOf = ({ severity, ended }) => (ended || severity === "Notice" ? "muted" : severity === "Critical" ? "bad" : "warn");

/** @param {Item} object */
function objectLink({ kind, namespace, name }) {
  const label = [namespace, name].filter(Boolean).join("/");
  const apiVersion = LINKED.get(kind);
  return element("span", {}, muted(`${kind} `), apiVersion ? link(label, resourceOf({ apiVersion, kind }), namespace || "-", name) : label);
}

/** @param {Item} problem */
function affected({ affected, affectedCount }) {
  const shown = affected.slice(0, AFFECTED_SHOWN).map((/** @type {Item} */ one) => objectLink(one.object));
  return lines(affectedCount > shown.length ? [...shown, muted(`and ${affectedCount - shown.length} more`)] : shown);
}

/** @param {Item} problem */
function explanation({ summary, cause, remedy, ended, events, silencedUntil }) {
  const after = ended ? events.map((/** @type {Item} */ one) => muted(`${one.time} ${one.object.name}: ${one.message}`)) : [muted(remedy)];
  return lines([element("b", {}, summary), cause, ...after, ...(silencedUntil && !ended ? [muted(`Silenced until ${silencedUntil}`)] : [])]);
}

/** @param {Item[]} problems */
export const problemTable = (problems) => table(problems, {
  Object: (one) => objectLink(one.object),
  Status: (one) => state(toneOf(one), one.reason),
  Cause: explanation,
  Affects: affected,
  Since: (one) => element("span", { title: one.since }, one.ended ? `${age(one.since)} to ${age(one.ended)} ago` : age(one.since)),
}, { key: (one) => one.metadata.uid });

/** A fault becomes a problem once it has lasted. Until then, the page must not report health. @param {string} namespace @param {string} place */
async function calm(namespace, place) {
  const pods = await rows("pods", { namespace, sort: "Status", limit: String(PODS_CHECKED) }).catch(() => undefined);
  const failing = pods?.rows.find(({ object, summary }) => summary.tone === "bad" && object.status?.phase !== "Failed");
  if (!failing) return state("good", `No problems found${place}`);
  return lines([state("warn", "No warning is open"), muted(`The pod ${keyOf(failing.object)} does not work now: ${failing.summary.reason}`)]);
}

/** No search applies to this list. @param {string} namespace */
export async function problemSections(namespace) {
  const { problems, doubt, isForbidden } = known;
  const alarms = problems.filter((one) => one.severity !== "Notice").length;
  const place = namespace ? ` in the namespace ${namespace}` : "";
  const verdict = doubt ? state("warn", isForbidden ? "Unknown. Enter a namespace that you may read." : "This list is not current") : alarms ? "" : await calm(namespace, place);
  const since = parameters().get("past") ?? "";
  const choices = element("div", { class: "choices pager" }, muted("Past problems"),
    ...Object.entries({ None: "", "24 hours": "24h", "7 days": "7d" }).map(([label, past]) => option(label, { past }, past === since)));
  const open = section(alarms ? `Problems (${alarms}${place})` : "Problems", verdict, problems.length ? problemTable(problems) : "", choices);
  if (!since) return [open];
  return [open, section("Ended", problemTable((await readProblems(namespace, since)).problems.filter((/** @type {Item} */ one) => one.ended)))];
}
