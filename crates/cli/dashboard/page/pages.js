// @ts-check
// The front page and the tabs. Each reads what it shows and returns its content.

import { children, json, rows } from "./api.js";
import { details } from "./details.js";
import { ownLink, servedResource } from "./kinds.js";
import { listing } from "./listing.js";
import { network } from "./network.js";
import { age, element, link, muted, section, state, table, tiles } from "./view.js";

/** @typedef {import("./api.js").Item} Item */
/** @typedef {{namespace: string, search: string}} Filter */

const PROBLEMS_PER_KIND = 15;
/** The kinds whose problems the front page lists. */
const WATCHED = { nodes: "Node", deployments: "Deployment", statefulsets: "StatefulSet", daemonsets: "DaemonSet", jobs: "Job", pods: "Pod", services: "Service", ingresses: "Ingress", persistentvolumeclaims: "Claim", secrets: "Secret" };

/** The resources of each tab. The first is shown even if it has no objects. @type {Map<string, string[]>} */
export const TABS = new Map(Object.entries({
  cluster: [], nodes: ["nodes"], network: [], workloads: ["deployments", "statefulsets", "daemonsets", "horizontalpodautoscalers", "jobs", "cronjobs"],
  pods: ["pods"], services: ["services"], routes: ["ingresses"], storage: ["persistentvolumeclaims", "persistentvolumes", "storageclasses"],
  config: ["configmaps", "secrets"], custom: ["customresourcedefinitions"], events: ["events"],
}));

/** @param {string} resource @param {string} kind @param {Filter} filter */
async function problemsOf(resource, kind, filter) {
  const page = await rows(resource, { ...filter, problems: "true", sort: "Status", limit: String(PROBLEMS_PER_KIND) });
  const listed = page.rows.map(async ({ object, summary }) => {
    // The cause of a waiting claim or pod is often only in its latest event.
    const reason = summary.reason || (await children("events", [object]).catch(() => []))[0]?.message || "";
    const shown = resource === "secrets" ? state("warn", "Certificate expiry") : state(summary.tone === "bad" ? "bad" : "warn", summary.status);
    return { kind, name: ownLink(resource, object), shown, reason, object };
  });
  return { kind, resource, listed: await Promise.all(listed), nMore: page.total - page.rows.length };
}

/** What the masters report of backups and image layers. @param {Item} status */
function clusterProblems({ backup, registry }) {
  const all = [
    [backup?.failure, "Scheduled backups", "Backup failed", `${backup?.by}: ${backup?.failure}`],
    [backup?.overdue, "Scheduled backups", "Backup overdue", "the last one is older than twice the interval"],
    [registry?.missing, "Image registry", "Layers missing", `no reachable master has ${registry?.missing} layers; see balsa image list -A`],
    [registry?.underReplicated, "Image registry", "Too few copies", `${registry?.underReplicated} layers are not on a majority of the masters`],
  ];
  return all.filter(([isFound]) => isFound).map(([, name, label, reason]) => ({ kind: "Cluster", name, shown: state("bad", label), reason, object: /** @type {Item} */ ({ metadata: {} }) }));
}

/** @param {Filter} filter @param {Item} status */
async function problems(filter, status) {
  const watched = Object.entries(WATCHED);
  const results = await Promise.allSettled(watched.map(([resource, kind]) => problemsOf(resource, kind, filter)));
  const found = results.flatMap((result) => (result.status === "fulfilled" ? [result.value] : []));
  const unchecked = watched.filter((_, at) => results[at].status === "rejected").map(([resource]) => resource);
  const listed = [...clusterProblems(status), ...found.flatMap((one) => one.listed)];
  const total = found.reduce((sum, one) => sum + one.nMore, listed.length);
  const more = found.filter((one) => one.nMore).map(({ kind, resource, nMore }) => element("a", { href: `#/${resource}?${resource}.sort=Status` }, `${nMore} more ${kind === "Ingress" ? "Ingresses" : `${kind}s`}`));
  const content = total === 0 ? (unchecked.length ? state("warn", "The check is incomplete") : state("good", "No problems found")) : table(listed, {
    Kind: (one) => one.kind, Name: (one) => one.name, Status: (one) => one.shown, Reason: (one) => one.reason, Age: (one) => age(one.object.metadata.creationTimestamp),
  });
  const notes = [...more, ...(unchecked.length ? [muted(`Could not be checked: ${unchecked.join(", ")}`)] : [])];
  return section(total ? `Problems (${total})` : "Problems", content, notes.length ? element("div", { class: "choices pager" }, ...notes) : "");
}

/** @param {Item} status */
const masters = (status) => ("error" in status ? muted(status.error.message) : table(/** @type {Item[]} */ (status.members), {
  Master: (member) => member.name,
  Role: (member) => (member.leader ? "Leader" : member.voter ? "Follower" : "Learner"),
  Status: (member) => {
    // An older master does not report which of its peers it reaches.
    const isReachable = member.reachable ?? (status.responding.includes(member.name) || (status.asked.includes(member.apiAddress) ? false : undefined));
    return isReachable === undefined ? muted("Not in the kubeconfig") : isReachable ? state("good", "Reachable") : state("bad", "Unreachable");
  },
  "Caught up": (member) => (member.caughtUp === null ? muted("Unknown") : member.caughtUp ? state("good", "Yes") : state("bad", "No")),
  "Lag (entries)": (member) => member.lag ?? "Unknown",
  Address: (member) => member.apiAddress,
}));

/** The masters report their status without a quorum too, when objects cannot be read. @param {Filter} filter */
async function cluster(filter) {
  const status = await json("/status").catch((error) => ({ error }));
  if (!("error" in status) && !status.leader) return [tiles({ Leader: state("bad", "None"), Term: status.term }), section("Masters", masters(status))];
  /** @param {string} resource */
  const ready = (resource) => rows(resource, { namespace: filter.namespace, limit: "0" }).then(({ good, total }) => link(`${good}/${total}`, resource), () => "Unknown");
  const [found, nodes, pods, nodeList] = await Promise.all([problems(filter, status), ready("nodes"), ready("pods"), listing("nodes", { search: filter.search }, true)]);
  const raft = "error" in status ? undefined : { Leader: status.leader, Term: status.term, Revision: status.revision, "Masters that may fail": status.margin === null ? "Unknown" : Math.max(status.margin, 0) };
  return [tiles({ ...raft, "Nodes ready": nodes, "Pods ready": pods }), found, section("Masters", masters(status)), ...nodeList];
}

/** The Gateway API kinds that are installed. */
async function gatewayResources() {
  const page = await rows("customresourcedefinitions", { search: "gateway.networking.k8s.io" }).catch(() => undefined);
  return (page?.rows ?? []).map(({ object }) => servedResource(object)).filter((resource) => /^(gateways|\w+routes)\./.test(resource));
}

/** `path` is a tab, a resource, or a resource with an optional namespace (`-` for none) and a name. @param {string[]} path @param {Filter} filter */
export async function page([first, namespace, name], filter) {
  if (name) return details(first, namespace === "-" ? "" : namespace, name);
  if (namespace) return details(first, "", namespace);
  if (first === "cluster") return cluster(filter);
  if (first === "network") return network(filter.search);
  const resources = [...(TABS.get(first) ?? [first]), ...(first === "routes" ? await gatewayResources() : [])];
  return (await Promise.all(resources.map((resource, at) => listing(resource, filter, at > 0)))).flat();
}
