// @ts-check
// The title, the columns and the actions of each kind.

import { cordon, deletePod, keyOf, resourceOf, restart, rollBack, rows, scale, usage } from "./api.js";
import { age, buttons, chart, element, lines, link, muted, progress, quantity, state } from "./view.js";

/** @typedef {import("./api.js").Item} Item */
/** @typedef {import("./api.js").Row} Row */
/** @typedef {import("./view.js").Content} Content */
/** @typedef {Record<string, (item: Item, row: Row) => Content | Promise<Content>>} Columns */

const ADDRESSES_SHOWN = 6;
const MIB = 2 ** 20;

/** @param {string} resource @param {string | undefined} namespace @param {string | undefined} name */
export const objectLink = (resource, namespace, name, label = name) => (name ? link(label ?? name, resource, namespace || "-", name) : "");

/** @param {string} resource @param {Item} item */
export const ownLink = (resource, { metadata }) => objectLink(resource, metadata.namespace, metadata.name, [metadata.namespace, metadata.name].filter(Boolean).join("/"));

/** @param {Item} reference @param {string | undefined} namespace */
export const referenceLink = (reference, namespace) => objectLink(resourceOf(reference), namespace, reference.name, `${reference.kind} ${reference.name}`);

/** @param {Item} _ @param {Row} row */
export const status = (_, { summary }) => (summary.status ? element("div", {}, state(summary.tone, summary.status), element("div", { class: "muted" }, summary.reason)) : "");

/** What a node has, or the limit of a pod if all its containers have one. @param {Item} item @param {"cpu" | "memory"} name */
export function capacity(item, name) {
  /** @type {number[]} */
  const amounts = item.spec.containers?.map((/** @type {Item} */ one) => quantity(one.resources?.limits?.[name])) ?? [quantity(item.status?.allocatable?.[name])];
  return amounts.includes(0) ? 0 : amounts.reduce((sum, amount) => sum + amount) * (name === "cpu" ? 1000 : 1 / MIB);
}

/** @param {string} resource @returns {Columns} */
function charts(resource) {
  /** @type {WeakMap<Item, ReturnType<typeof usage>>} */
  const asked = new WeakMap();
  /** @param {Item} item */
  const points = (item) => asked.get(item) ?? asked.set(item, usage(resource, item)).get(item);
  return {
    CPU: async (item) => chart(await points(item), 1, "m", capacity(item, "cpu")),
    Memory: async (item) => chart(await points(item), 2, " MiB", capacity(item, "memory")),
  };
}

/** @param {string} resource @returns {Columns} */
function workload(resource) {
  /** @param {Item} item @returns {number} */
  const wanted = ({ spec, status }) => spec.replicas ?? status?.desiredNumberScheduled ?? 0;
  return {
    Ready: (item) => progress(item.status?.readyReplicas ?? item.status?.numberReady ?? 0, wanted(item)),
    Status: status,
    "": (item) => buttons({
      Scale: resource !== "daemonsets" && { question: `Scale ${keyOf(item)} to how many replicas?`, number: wanted(item), run: (replicas) => scale(resource, item, replicas) },
      Restart: { question: `Restart the pods of ${keyOf(item)}?`, run: () => restart(resource, item) },
      "Roll back": { question: `Roll ${keyOf(item)} back to its previous revision?`, run: () => rollBack(resource, item) },
    }),
  };
}

/** @param {Item} service */
async function endpoints({ metadata }) {
  const slices = await rows("endpointslices", { namespace: metadata.namespace, parents: metadata.name });
  /** @type {Item[]} */
  const all = slices.rows.flatMap(({ object }) => object.endpoints ?? []);
  /** @param {Item} one */
  const show = (one) => element("span", { class: `state ${one.conditions?.ready === false ? "warn" : "good"}` }, objectLink("pods", metadata.namespace, one.targetRef?.name, one.addresses[0]) || one.addresses[0]);
  const more = all.length > ADDRESSES_SHOWN ? `and ${all.length - ADDRESSES_SHOWN} more` : all.length ? "" : "None";
  return element("div", {}, ...all.slice(0, ADDRESSES_SHOWN).flatMap((one) => [show(one), " "]), muted(more));
}

/** @param {Item} item */
const external = ({ status }) => (status?.loadBalancer?.ingress ?? status?.addresses ?? []).map((/** @type {Item} */ one) => one.ip ?? one.hostname ?? one.value).join(", ");
/** @param {Item} item */
const keys = (item) => Object.keys({ ...item.data, ...item.binaryData }).join(", ");

/** @param {Item} ingress */
function ingressRules({ metadata, spec }) {
  /** @param {string} match @param {Item} backend */
  const show = (match, backend) => element("span", {}, `${match} to `, objectLink("services", metadata.namespace, backend.service?.name));
  const rules = (spec.rules ?? []).flatMap((/** @type {Item} */ rule) => (rule.http?.paths ?? []).map((/** @type {Item} */ path) => show((rule.host ?? "*") + (path.path ?? ""), path.backend)));
  return lines(spec.defaultBackend ? [...rules, show("Any other request", spec.defaultBackend)] : rules);
}

/** @type {Columns} */
const ROUTE = {
  Hosts: ({ spec }) => (spec.hostnames ?? []).join(", "),
  Services: ({ metadata, spec }) => lines((spec.rules ?? []).flatMap((/** @type {Item} */ rule) => rule.backendRefs ?? []).map((/** @type {Item} */ one) => objectLink("services", one.namespace ?? metadata.namespace, one.name))),
  Gateways: ({ status }) => lines((status?.parents ?? []).map((/** @type {Item} */ parent) => {
    const failed = parent.conditions?.find((/** @type {Item} */ one) => one.status === "False");
    return state(failed ? "bad" : "good", parent.parentRef.name + (failed ? `: ${failed.reason}` : ""));
  })),
};

/** @type {Map<string, [string, Columns]>} */
const KINDS = new Map(Object.entries(/** @type {Record<string, [string, Columns]>} */ ({
  nodes: ["Nodes", {
    Status: status,
    Pods: async ({ metadata }) => (await rows("pods", { node: metadata.name, limit: "0" })).total,
    ...charts("nodes"),
    "": (node) => {
      const verb = node.spec.unschedulable ? "Uncordon" : "Cordon";
      return buttons({ [verb]: { question: `${verb} ${node.metadata.name}?`, run: () => cordon(node, !node.spec.unschedulable) } });
    },
  }],
  pods: ["Pods", {
    Status: status, Restarts: (_, { summary }) => summary.restarts, Node: ({ spec }) => objectLink("nodes", "", spec.nodeName), ...charts("pods"),
    "": (pod) => buttons({ Delete: { question: `Delete the pod ${keyOf(pod)}?${pod.metadata.ownerReferences?.length ? "" : " No controller replaces it."}`, run: () => deletePod(pod) } }),
  }],
  deployments: ["Deployments", workload("deployments")],
  statefulsets: ["StatefulSets", workload("statefulsets")],
  daemonsets: ["DaemonSets", workload("daemonsets")],
  replicasets: ["ReplicaSets", { Ready: ({ spec, status }) => progress(status?.readyReplicas ?? 0, spec.replicas) }],
  horizontalpodautoscalers: ["Autoscalers", {
    Target: ({ metadata, spec }) => referenceLink(spec.scaleTargetRef, metadata.namespace),
    Replicas: async (item) => chart(await usage("horizontalpodautoscalers", item), 1, "", item.spec.maxReplicas),
    "First metric": async (item) => chart(await usage("horizontalpodautoscalers", item), 2, item.spec.metrics?.[0]?.resource?.target.type === "Utilization" ? " %" : ""),
    Scaling: (item) => {
      const problem = item.status?.conditions?.find((/** @type {Item} */ one) => ["AbleToScale", "ScalingActive"].includes(one.type) && one.status === "False");
      return problem ? element("span", { class: "warn" }, problem.message) : state("good", "Active");
    },
  }],
  jobs: ["Jobs", { Completions: (job) => progress(job.status?.succeeded ?? 0, job.spec.completions ?? 1), "Failed pods": (job) => job.status?.failed ?? 0, Status: status }],
  cronjobs: ["CronJobs", { Schedule: ({ spec }) => (spec.suspend ? "Suspended" : spec.schedule), "Last run": ({ status }) => age(status?.lastScheduleTime) }],
  services: ["Services", {
    Type: ({ spec }) => spec.type,
    Address: (service) => [service.spec.clusterIP ?? service.spec.externalName, external(service)].filter(Boolean).join(", "),
    Ports: ({ spec }) => (spec.ports ?? []).map((/** @type {Item} */ port) => `${port.port}${port.nodePort ? ":" + port.nodePort : ""}/${port.protocol}`).join(", "),
    Endpoints: endpoints,
    Status: status,
  }],
  ingresses: ["Ingresses", { Rules: ingressRules, Address: external, Status: status }],
  gateways: ["Gateways", { Status: status, Address: external }],
  httproutes: ["HTTPRoutes", ROUTE], grpcroutes: ["GRPCRoutes", ROUTE], tlsroutes: ["TLSRoutes", ROUTE], tcproutes: ["TCPRoutes", ROUTE], udproutes: ["UDPRoutes", ROUTE],
  persistentvolumeclaims: ["Claims", {
    Status: status,
    Size: ({ spec, status }) => status?.capacity?.storage ?? spec.resources?.requests?.storage ?? "",
    Class: ({ spec }) => objectLink("storageclasses", "", spec.storageClassName),
    Volume: ({ spec }) => objectLink("persistentvolumes", "", spec.volumeName),
  }],
  persistentvolumes: ["Volumes", { Status: status, Size: ({ spec }) => spec.capacity?.storage ?? "", Claim: ({ spec }) => objectLink("persistentvolumeclaims", spec.claimRef?.namespace, spec.claimRef?.name) }],
  storageclasses: ["StorageClasses", { Provisioner: (item) => item.provisioner }],
  configmaps: ["ConfigMaps", { Keys: keys }],
  secrets: ["Secrets", { Type: (secret) => secret.type, Keys: keys, Certificate: (_, { summary }) => summary.reason }],
  events: ["Events", {
    Age: (event) => age(event.lastTimestamp ?? event.eventTime ?? event.metadata.creationTimestamp),
    Status: (_, { summary }) => state(summary.tone, summary.status),
    Object: ({ involvedObject }) => referenceLink(involvedObject, involvedObject.namespace),
    Message: (event) => event.message ?? "",
    Count: (event) => event.count ?? 1,
  }],
  customresourcedefinitions: ["Custom resources", { Objects: (definition) => link(definition.spec.names.kind, servedResource(definition)), Scope: ({ spec }) => spec.scope }],
})));

/** @param {Item} definition */
export function servedResource({ spec }) {
  /** @type {Item[]} */
  const served = spec.versions.filter((/** @type {Item} */ one) => one.served);
  return `${spec.names.plural}.${(served.find((one) => one.storage) ?? served[0])?.name}.${spec.group}`;
}

/** @param {string} resource @returns {{title: string, columns: Columns}} */
export function kindOf(resource) {
  const known = resource.endsWith(".gateway.networking.k8s.io") ? resource.split(".")[0] : resource;
  const [title, columns] = KINDS.get(known) ?? [resource.split(".")[0], { Status: status }];
  return { title, columns };
}
