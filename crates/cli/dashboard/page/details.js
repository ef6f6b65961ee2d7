// @ts-check
// The page of one object.

import { json, revisionOf, revisions, url } from "./api.js";
import { usageHistory } from "./history.js";
import { imagesOf, kindOf, objectLink, ownLink, referenceLink, rollBackTo } from "./kinds.js";
import { cells, listing } from "./listing.js";
import { log } from "./log.js";
import { problemTable, problemsOf } from "./problems.js";
import { openShell } from "./shell.js";
import { age, button, buttons, describe, element, facts, lines, muted, option, parameters, section, state, table } from "./view.js";

/** @typedef {import("./api.js").Item} Item */
/** @typedef {(resource: string, item: Item, summary: import("./api.js").Summary) => Promise<Element[]>} Parts */

const MEASURED = ["deployments", "statefulsets", "daemonsets", "cronjobs", "persistentvolumeclaims", "nodes"];
/** The Secret whose values the user has asked for. It is not in the address, so that a link cannot reveal them. */
let revealed = "";
addEventListener("hashchange", () => (revealed = ""));

/** @param {Item | undefined} terminated */
const exit = (terminated) => (terminated ? `Code ${terminated.exitCode} (${terminated.reason ?? "Error"}), ${age(terminated.finishedAt)} ago` : "");

/** @param {Item | undefined} status */
function containerState(status) {
  const { running, waiting, terminated } = status?.state ?? {};
  if (running) return state(status?.ready ? "good" : "warn", status?.ready ? "Running" : "Not ready");
  return terminated ? state(terminated.exitCode ? "bad" : "muted", "Terminated") : state("warn", waiting?.reason ?? "Waiting");
}

/** @type {Parts} */
async function pod(_, item, summary) {
  const { metadata, spec, status } = item;
  /** @type {Item[]} */
  const containers = [...spec.containers, ...(spec.initContainers ?? []), ...(spec.ephemeralContainers ?? [])];
  /** @type {Item[]} */
  const statuses = [...(status.containerStatuses ?? []), ...(status.initContainerStatuses ?? []), ...(status.ephemeralContainerStatuses ?? [])];
  /** @param {Item} container */
  const own = (container) => statuses.find((one) => one.name === container.name);
  const shown = table(containers, {
    Container: (one) => one.name,
    Image: (one) => one.image,
    State: (one) => containerState(own(one)),
    Restarts: (one) => own(one)?.restartCount ?? 0,
    "Last exit": (one) => exit(own(one)?.state?.terminated ?? own(one)?.lastState?.terminated),
    "": (one) => (own(one)?.state?.running ? element("div", { class: "actions" }, button("Shell", () => openShell(metadata.namespace, metadata.name, one.name))) : ""),
  });
  return [section("Containers", shown), await log(item, containers.map((one) => one.name), summary.container)];
}

/** @param {Item} pod */
function volumeLinks({ metadata, spec }) {
  const links = (spec.volumes ?? []).map((/** @type {Item} */ volume) =>
    objectLink("persistentvolumeclaims", metadata.namespace, volume.persistentVolumeClaim?.claimName) || objectLink("configmaps", metadata.namespace, volume.configMap?.name) || objectLink("secrets", metadata.namespace, volume.secret?.secretName)).filter(Boolean);
  return links.length ? lines(links) : "";
}

/** @param {string} resource @param {Item[]} parents */
const owned = (resource, parents) => listing(resource, { namespace: parents[0].metadata.namespace, parents: parents.map((one) => one.metadata.uid).join(",") });

/** @type {Parts} */
async function workload(resource, item) {
  const all = await revisions(resource, item);
  const shown = table(all, {
    Revision: revisionOf,
    Name: (one) => ownLink(one.data ? "controllerrevisions" : "replicasets", one),
    Images: (one) => lines(imagesOf(one)),
    Replicas: (one) => one.spec?.replicas ?? "",
    Age: (one) => age(one.metadata.creationTimestamp),
    "": (one) => buttons({ "Roll back": one !== all[0] && rollBackTo(resource, item, one) }),
  }, { key: (one) => one.metadata.uid });
  return [...(await owned("pods", [item, ...all])), section("Revisions", shown)];
}

/** @type {Parts} */
async function service(_, { metadata, spec }) {
  const selector = Object.entries(spec.selector ?? {}).map(([key, value]) => `${key}=${value}`).join(",");
  if (!selector) return [section("Selector", muted("None"))];
  return [section("Selector", selector), ...(await listing("pods", { namespace: metadata.namespace, selector }))];
}

/** @param {string} encoded */
const decode = (encoded) => new TextDecoder().decode(Uint8Array.from(atob(encoded), (letter) => letter.charCodeAt(0)));
/** @param {[string, string][]} entries */
const dataTable = (entries) => table(entries, { Key: ([key]) => key, Value: ([, value]) => element("pre", { class: "value" }, value) });

/** @type {Parts} */
async function secret(resource, { metadata, data }) {
  const isRevealed = revealed === metadata.uid;
  /** @type {[string, string][]} */
  const entries = Object.entries((isRevealed ? (await json(url(resource, metadata.namespace, metadata.name))).data : data) ?? {});
  const toggle = button(isRevealed ? "Hide values" : "Show values", () => (revealed = isRevealed ? "" : metadata.uid));
  return [section("Data", toggle, dataTable(entries.map(([key, value]) => [key, isRevealed ? decode(value) : value])))];
}

/** @type {Map<string, Parts>} */
const PARTS = new Map(Object.entries(/** @type {Record<string, Parts>} */ ({
  pods: pod, deployments: workload, statefulsets: workload, daemonsets: workload, secrets: secret, services: service,
  replicasets: (_, item) => owned("pods", [item]),
  jobs: (_, item) => owned("pods", [item]),
  cronjobs: (_, item) => owned("jobs", [item]),
  nodes: (_, { metadata }) => listing("pods", { node: metadata.name }),
  configmaps: async (_, { data }) => [section("Data", dataTable(Object.entries(data ?? {})))],
})));

/** @param {string} resource @param {string} namespace @param {string} name */
export async function details(resource, namespace, name) {
  const { object, summary, yaml } = await json(url(resource, namespace, name, "object"));
  const isYaml = parameters().get("view") === "yaml";
  const head = element("div", { class: "title" }, element("h1", {}, muted(`${object.kind} `), namespace ? `${namespace}/${name}` : name),
    element("div", { class: "choices" }, option("Overview", { view: "" }, !isYaml), option("YAML", { view: "yaml" }, isYaml)));
  if (isYaml) return [head, element("section", {}, element("pre", {}, yaml))];
  const [{ "": offered, ...own }, parts, plots, events] = await Promise.all([
    cells(kindOf(resource).columns, { object, summary }),
    PARTS.get(resource)?.(resource, object, summary).catch((error) => [section("Details", state("warn", `Could not be read: ${describe(error)}`))]) ?? [],
    MEASURED.includes(resource) ? usageHistory(object) : "",
    listing("events", { namespace, parents: object.metadata.uid }, true),
  ]);
  /** @type {Item[][]} */
  const [owners, conditions] = [object.metadata.ownerReferences ?? [], Array.isArray(object.status?.conditions) ? object.status.conditions.filter(Boolean) : []];
  const general = facts({
    ...own,
    IP: resource === "pods" ? object.status?.podIPs?.map((/** @type {Item} */ one) => one.ip).join(", ") : "",
    Volumes: resource === "pods" ? volumeLinks(object) : "",
    Owner: owners.length ? lines(owners.map((/** @type {Item} */ owner) => referenceLink(owner, namespace))) : "",
    Age: age(object.metadata.creationTimestamp),
  });
  const conditionTable = table(/** @type {Item[]} */ (conditions), { Type: (one) => one.type, Status: (one) => one.status, Message: (one) => one.message ?? one.reason ?? "" });
  const problems = problemsOf(object);
  return [head, element("section", {}, general, offered ?? ""), problems.length ? section("Problems", problemTable(problems)) : "", ...parts, plots, ...events, ...(conditions.length ? [section("Conditions", conditionTable)] : [])];
}
