// @ts-check
// Each page reads what it shows and returns its content.

import { cordon, json, keyOf, list, restart, rollBack, scale, text, url, usage } from "./api.js";
import { age, buttons, chart, element, link, muted, progress, section, state, table, tiles } from "./view.js";

/** @typedef {import("./api.js").Item} Item */
/** @typedef {(namespace: string, ...path: string[]) => Promise<import("./view.js").Content[]>} Page */

const LOG_LINES = 500;

/** @param {Item} item @param {string} type @returns {Item | undefined} */
const condition = (item, type) => item.status?.conditions?.find((/** @type {Item} */ one) => one.type === type);
/** @param {Item} item */
const isReady = (item) => condition(item, "Ready")?.status === "True";
/** @param {Item} item */
const name = ({ metadata }) => element("span", {}, muted(`${metadata.namespace}/`), metadata.name);
/** @param {Item} pod @returns {Item[]} */
const statuses = ({ status }) => [...(status.initContainerStatuses ?? []), ...(status.containerStatuses ?? [])];

/** @param {Item} pod */
function podState(pod) {
  const waiting = statuses(pod).find((status) => status.state?.waiting)?.state.waiting.reason ?? "";
  if (pod.metadata.deletionTimestamp) return state("muted", "Terminating");
  if (pod.status.phase === "Succeeded") return state("muted", "Completed");
  if (pod.status.phase === "Failed") return state("bad", pod.status.reason ?? "Failed");
  if (/Err|BackOff|Invalid/.test(waiting)) return state("bad", waiting);
  return isReady(pod) ? state("good", "Running") : state("warn", waiting || (pod.status.phase === "Running" ? "Not ready" : pod.status.phase));
}

/** Why a pod is not running. @param {Item} pod @returns {string} */
function reason(pod) {
  const waiting = statuses(pod).find((status) => status.state?.waiting?.message);
  return (!pod.spec.nodeName && condition(pod, "PodScheduled")?.message) || waiting?.state.waiting.message || pod.status.message || "";
}

/** @param {Item[]} pods @param {Map<string, number[][]>} history */
const podTable = (pods, history) => table(pods, {
  Pod: (pod) => link(keyOf(pod), "pods", pod.metadata.namespace, pod.metadata.name),
  Status: (pod) => element("div", {}, podState(pod), element("div", { class: "muted" }, reason(pod))),
  Restarts: (pod) => statuses(pod).reduce((sum, status) => sum + status.restartCount, 0),
  Node: (pod) => (pod.spec.nodeName ? link(pod.spec.nodeName, "nodes", pod.spec.nodeName) : ""),
  CPU: (pod) => chart(history.get(keyOf(pod)), 1, "m"),
  Memory: (pod) => chart(history.get(keyOf(pod)), 2, " MiB"),
  Age: (pod) => age(pod.metadata.creationTimestamp),
});

/** @param {Item[]} nodes @param {Item[]} pods @param {Map<string, number[][]>} history */
const nodeTable = (nodes, pods, history) => table(nodes, {
  Node: (node) => link(node.metadata.name, "nodes", node.metadata.name),
  Status: (node) => (!isReady(node) ? state("bad", "Not ready") : node.spec.unschedulable ? state("warn", "Cordoned") : state("good", "Ready")),
  Pods: (node) => pods.filter((pod) => pod.spec.nodeName === node.metadata.name).length,
  CPU: (node) => chart(history.get(keyOf(node)), 1, "m"),
  Memory: (node) => chart(history.get(keyOf(node)), 2, " MiB"),
  Cores: (node) => node.status?.capacity?.cpu ?? "",
  "": (node) => {
    const verb = node.spec.unschedulable ? "Uncordon" : "Cordon";
    return buttons({ [verb]: { question: `${verb} ${node.metadata.name}?`, run: () => cordon(node, !node.spec.unschedulable) } });
  },
});

/** @param {Item[]} events */
function eventTable(events) {
  /** @param {Item} event @returns {string} */
  const time = (event) => event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp;
  return table(events.sort((a, b) => time(b).localeCompare(time(a))), {
    Age: (event) => age(time(event)),
    Reason: (event) => state(event.type === "Warning" ? "warn" : "muted", event.reason ?? ""),
    Object: ({ involvedObject }) => `${involvedObject.kind} ${involvedObject.name}`,
    Message: (event) => event.message ?? "",
    Count: (event) => event.count ?? 1,
  });
}

/** The masters report their status without a quorum too, when objects cannot be read. @type {Page} */
async function cluster() {
  const status = await json("/status").catch((error) => ({ error }));
  const objects = "error" in status || status.leader ? await Promise.all([list("nodes"), list("pods"), usage("nodes")]) : undefined;
  const rest = objects ? [section("Nodes", nodeTable(...objects))] : [];
  if ("error" in status) return [section("Masters", muted(status.error.message)), ...rest];
  const [nodes, pods] = objects ?? [[], []];
  const pending = pods.filter((pod) => pod.status.phase === "Pending");
  /** @type {Item[]} */
  const members = status.members;
  return [
    tiles({
      Leader: status.leader || state("bad", "None"), Term: status.term, Revision: status.revision,
      "Nodes ready": objects ? `${nodes.filter(isReady).length}/${nodes.length}` : "Unknown",
      "Pods ready": objects ? `${pods.filter(isReady).length}/${pods.length}` : "Unknown",
    }),
    section("Masters", table(members, {
      Master: (member) => member.name,
      Role: (member) => (member.leader ? "Leader" : member.voter ? "Follower" : "Learner"),
      Status: (member) => (status.responding.includes(member.name) ? state("good", "Reachable") : status.asked.includes(member.apiAddress) ? state("bad", "Unreachable") : muted("Not in the kubeconfig")),
      "Lag (entries)": (member) => member.lag ?? "Unknown",
      Address: (member) => member.apiAddress,
    })),
    ...rest,
    ...(pending.length ? [section("Pending pods", table(pending, { Pod: (pod) => link(keyOf(pod), "pods", pod.metadata.namespace, pod.metadata.name), Reason: (pod) => reason(pod) || podState(pod) }))] : []),
  ];
}

/** @type {Page} */
async function nodes(_, only) {
  const [all, pods, history] = await Promise.all([list("nodes"), list("pods", "", only ? `spec.nodeName=${only}` : ""), usage("nodes")]);
  if (!only) return [section("Nodes", nodeTable(all, pods, history))];
  const shown = all.filter((node) => node.metadata.name === only);
  /** @type {Item[]} */
  const conditions = shown[0]?.status?.conditions ?? [];
  return [
    section("Node", nodeTable(shown, pods, history)),
    section("Pods", podTable(pods, await usage("pods"))),
    section("Conditions", table(conditions, { Type: (one) => one.type, Status: (one) => one.status, Message: (one) => one.message ?? "" })),
  ];
}

/** @param {string} resource @param {Item[]} items */
function workloadTable(resource, items) {
  /** @param {Item} item @returns {number} */
  const wanted = ({ spec, status }) => spec.replicas ?? status?.desiredNumberScheduled ?? 0;
  /** @param {Item} item @returns {number} */
  const ready = ({ status }) => status?.readyReplicas ?? status?.numberReady ?? 0;
  /** @param {Item} item @returns {number} */
  const updated = ({ status }) => status?.updatedReplicas ?? status?.updatedNumberScheduled ?? 0;
  /** @param {Item} item */
  function rollout(item) {
    const [step, progressing] = [condition(item, "Rollout"), condition(item, "Progressing")];
    const failure = [step, progressing].find((one) => one?.status === "False");
    const isComplete = ready(item) === wanted(item) && updated(item) === wanted(item) && (item.status?.replicas ?? wanted(item)) === wanted(item);
    const shown = failure ? state("bad", failure.reason) : isComplete ? state("good", "Complete") : state("warn", item.spec.paused ? "Paused" : "In progress");
    return element("div", {}, shown, element("div", { class: "muted" }, (failure ?? (isComplete ? undefined : step))?.message ?? ""));
  }
  return table(items, {
    Name: name,
    Ready: (item) => progress(ready(item), wanted(item)),
    "Up to date": (item) => progress(updated(item), wanted(item)),
    Rollout: rollout,
    "": (item) => buttons({
      Scale: resource !== "daemonsets" && { question: `Scale ${keyOf(item)} to how many replicas?`, number: wanted(item), run: (replicas) => scale(resource, item, replicas) },
      Restart: { question: `Restart the pods of ${keyOf(item)}?`, run: () => restart(resource, item) },
      "Roll back": { question: `Roll ${keyOf(item)} back to its previous revision?`, run: () => rollBack(resource, item) },
    }),
  });
}

/** @type {Page} */
async function workloads(namespace) {
  const resources = ["deployments", "statefulsets", "daemonsets", "horizontalpodautoscalers", "jobs", "cronjobs"];
  const [history, deployments, statefulSets, daemonSets, autoscalers, jobs, cronJobs] = await Promise.all([usage("horizontalpodautoscalers", namespace), ...resources.map((resource) => list(resource, namespace))]);
  /** @param {string} title @param {Item[]} items @param {Element} content */
  const unlessEmpty = (title, items, content) => (items.length ? [section(title, content)] : []);
  return [
    section("Deployments", workloadTable("deployments", deployments)),
    ...unlessEmpty("StatefulSets", statefulSets, workloadTable("statefulsets", statefulSets)),
    ...unlessEmpty("DaemonSets", daemonSets, workloadTable("daemonsets", daemonSets)),
    ...unlessEmpty("Autoscalers", autoscalers, table(autoscalers, {
      Name: name,
      Range: ({ spec }) => `${spec.minReplicas} to ${spec.maxReplicas}`,
      Replicas: (item) => chart(history.get(keyOf(item)), 1, "", "large"),
      "First metric": (item) => chart(history.get(keyOf(item)), 2, item.spec.metrics?.[0]?.resource?.target.type === "Utilization" ? " %" : "", "large"),
      Status: (item) => {
        const problem = [condition(item, "AbleToScale"), condition(item, "ScalingActive")].find((one) => one?.status === "False");
        return problem ? element("span", { class: "warn" }, problem.message) : state("good", "Active");
      },
    })),
    ...unlessEmpty("Jobs", jobs, table(jobs, {
      Name: name,
      Completions: (job) => progress(job.status?.succeeded ?? 0, job.spec.completions ?? 1),
      "Failed pods": (job) => job.status?.failed ?? 0,
      Status: (job) => (condition(job, "Failed")?.status === "True" ? state("bad", "Failed") : condition(job, "Complete")?.status === "True" ? state("good", "Complete") : state("warn", job.spec.suspend ? "Suspended" : "Running")),
    })),
    ...unlessEmpty("CronJobs", cronJobs, table(cronJobs, { Name: name, Schedule: ({ spec }) => (spec.suspend ? "Suspended" : spec.schedule), "Last run": ({ status }) => age(status?.lastScheduleTime) })),
  ];
}

/** @type {Page} */
async function pods(namespace, home, podName, chosen) {
  if (!podName) return [section("Pods", podTable(...(await Promise.all([list("pods", namespace), usage("pods", namespace)]))))];
  const path = url("pods", home, podName);
  const [pod, history, events] = await Promise.all([json(path), usage("pods", home), list("events", home, `involvedObject.name=${podName}`)]);
  /** @type {string[]} */
  const containers = [...pod.spec.containers, ...(pod.spec.initContainers ?? []), ...(pod.spec.ephemeralContainers ?? [])].map((one) => one.name);
  const container = chosen ?? containers[0];
  const query = new URLSearchParams({ container, tailLines: String(LOG_LINES) });
  const log = await text(`${path}/log?${query}`).then((lines) => element("div", { class: "log" }, element("pre", {}, lines)), (error) => muted(error.message));
  const choices = containers.map((one) => (one === container ? element("b", {}, one) : link(one, "pods", home, podName, one)));
  return [
    section("Pod", podTable([pod], history)),
    section(`Log (last ${LOG_LINES} lines)`, element("div", { class: "choices" }, muted("Container"), ...choices), log),
    section("Events", eventTable(events)),
  ];
}

/** @type {Page} */
async function services(namespace) {
  const [all, slices, ingresses] = await Promise.all(["services", "endpointslices", "ingresses"].map((resource) => list(resource, namespace)));
  /** @param {Item} service */
  function endpoints({ metadata }) {
    const own = slices.filter((slice) => slice.metadata.namespace === metadata.namespace && slice.metadata.labels?.["kubernetes.io/service-name"] === metadata.name);
    const found = own.flatMap((slice) => slice.endpoints ?? []);
    const shown = found.slice(0, 8).flatMap((one) => [state(one.conditions?.ready === false ? "warn" : "good", one.addresses[0]), " "]);
    return found.length ? element("div", {}, ...shown, muted(found.length > 8 ? `and ${found.length - 8} more` : "")) : muted("None");
  }
  /** @param {Item} item */
  const external = ({ status }) => (status?.loadBalancer?.ingress ?? []).map((/** @type {Item} */ one) => one.ip ?? one.hostname).join(", ");
  return [
    section("Services", table(all, {
      Name: name,
      Type: ({ spec }) => spec.type,
      Address: (service) => [service.spec.clusterIP ?? service.spec.externalName, external(service)].filter(Boolean).join(", "),
      Ports: ({ spec }) => (spec.ports ?? []).map((/** @type {Item} */ port) => `${port.port}${port.nodePort ? ":" + port.nodePort : ""}/${port.protocol}`).join(", "),
      Endpoints: endpoints,
    })),
    section("Ingresses", table(ingresses, { Name: name, Hosts: ({ spec }) => (spec.rules ?? [{}]).map((/** @type {Item} */ rule) => rule.host ?? "*").join(", "), Address: external })),
  ];
}

/** @type {Page} */
const events = async (namespace) => [section("Events", eventTable(await list("events", namespace)))];

/** @type {Map<string, Page>} */
export const PAGES = new Map(Object.entries({ cluster, nodes, workloads, pods, services, events }));
