// @ts-check
// The front page and the tabs. Each reads what it shows and returns its content.

import { json, rows } from "./api.js";
import { details } from "./details.js";
import { servedResource } from "./kinds.js";
import { listing } from "./listing.js";
import { network } from "./network.js";
import { known, problemSections } from "./problems.js";
import { project, projects } from "./projects.js";
import { age, describe, facts, link, muted, section, state, table, tiles } from "./view.js";

/** @typedef {import("./api.js").Item} Item */
/** @typedef {{namespace: string, search: string}} Filter */

/** The resources of each tab. The first is shown even if it has no objects. @type {Map<string, string[]>} */
export const TABS = new Map(Object.entries({
  cluster: [], nodes: ["nodes"], network: [], projects: [], workloads: ["deployments", "statefulsets", "daemonsets", "horizontalpodautoscalers", "jobs", "cronjobs"],
  pods: ["pods"], services: ["services"], routes: ["ingresses"], storage: ["persistentvolumeclaims", "persistentvolumes", "storageclasses"],
  config: ["configmaps", "secrets"], custom: ["customresourcedefinitions"], events: ["events"],
}));

/** @param {Item} status */
const masters = (status) => ("error" in status ? muted(describe(status.error)) : table(/** @type {Item[]} */ (status.members), {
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

/** The last scheduled backup of the cluster's state. The Storage tab has those of the claims. @param {Item} status */
const backups = ({ backup }) => (backup ? [section("Backup of the state", facts({ Age: age(backup.lastAtMs) || "None yet", Master: backup.by, File: backup.lastFile, Failure: backup.failure }))] : []);

/** The masters report their status and the problems without a quorum too, when objects cannot be read. @param {Filter} filter */
async function cluster(filter) {
  const [status, found] = await Promise.all([json("/status").catch((error) => ({ error })), problemSections(filter.namespace)]);
  const own = "error" in status ? undefined : { Leader: status.leader || state("bad", "None"), "Masters that may fail": status.margin === null ? "Unknown" : Math.max(status.margin, 0) };
  if (known.doubt && !known.isForbidden) return [...found, tiles({ ...own }), section("Masters", masters(status))];
  /** @param {string} resource */
  const ready = (resource) => rows(resource, { namespace: filter.namespace, limit: "0" }).then(({ good, total }) => link(`${good}/${total}`, resource), () => "Unknown");
  const [nodes, pods, nodeList] = await Promise.all([ready("nodes"), ready("pods"), listing("nodes", { search: filter.search }, true)]);
  return [tiles({ "Nodes ready": nodes, "Pods ready": pods, ...own }), ...found, ...nodeList, ...backups(status), section("Masters", masters(status))];
}

/** The Gateway API kinds that are installed. */
async function gatewayResources() {
  const page = await rows("customresourcedefinitions", { search: "gateway.networking.k8s.io" }).catch(() => undefined);
  return (page?.rows ?? []).map(({ object }) => servedResource(object)).filter((resource) => /^(gateways|\w+routes)\./.test(resource));
}

/** `path` is a tab, a resource, or a resource with an optional namespace (`-` for none) and a name. @param {string[]} path @param {Filter} filter */
export async function page([first, namespace, name], filter) {
  if (first === "projects") return name ? project(namespace, name) : projects(filter);
  if (name) return details(first, namespace === "-" ? "" : namespace, name);
  if (namespace) return details(first, "", namespace);
  if (first === "cluster") return cluster(filter);
  if (first === "network") return network(filter.search);
  const resources = [...(TABS.get(first) ?? [first]), ...(first === "routes" ? await gatewayResources() : [])];
  return (await Promise.all(resources.map((resource, at) => listing(resource, filter, at > 0)))).flat();
}
