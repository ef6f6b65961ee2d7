// @ts-check
// The title, the columns and the actions of each kind.

import { cordon, deletePod, keyOf, previousOf, projectOf, resourceOf, restart, revisionOf, revisions, rollBack, rows, scale, templateOf, usage } from "./api.js";
import { problemsOf, toneOf } from "./problems.js";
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

/** An open problem takes the place of the object's own state. @param {Item} item @param {Row} row */
export function status(item, { summary }) {
  const [problem] = problemsOf(item);
  if (!problem) return summary.status ? element("div", {}, state(summary.tone, summary.status), element("div", { class: "muted" }, summary.reason)) : "";
  const isOwn = problem.object.kind === item.kind && problem.object.name === item.metadata.name;
  return element("div", {}, state(toneOf(problem), problem.reason), element("div", { class: "muted" }, isOwn ? problem.cause : problem.summary));
}

/** What a node has, or the limit of a pod if all its containers have one. @param {Item} item @param {"cpu" | "memory"} name */
export function capacity(item, name) {
  /** @type {number[]} */
  const amounts = item.spec.containers?.map((/** @type {Item} */ one) => quantity(one.resources?.limits?.[name])) ?? [quantity(item.status?.allocatable?.[name])];
  return amounts.includes(0) ? 0 : amounts.reduce((sum, amount) => sum + amount) * (name === "cpu" ? 1000 : 1 / MIB);
}

/** A node that has stopped reporting, or a pod on one. @param {Item} item */
const isUnheard = ({ status }) => status?.conditions?.some((/** @type {Item} */ one) => one.type === "Ready" && (one.status === "Unknown" || one.reason === "NodeNotReady"));

/** @param {Item} revision @returns {string[]} */
export const imagesOf = (revision) => (templateOf(revision).spec?.containers ?? []).map((/** @type {Item} */ container) => container.image);

/** A project goes back as a whole, on its own page. @param {string} resource @param {Item} item @param {Item | undefined} revision */
export function rollBackTo(resource, item, revision) {
  if (!revision || projectOf(item)) return false;
  const target = `revision ${revisionOf(revision)} of ${revision.metadata.creationTimestamp} (${imagesOf(revision).join(", ")})`;
  return { question: `Roll ${keyOf(item)} back to ${target}?`, run: () => rollBack(resource, item, revision) };
}

/** What the user must know before scaling. @param {Item} item */
async function autoscalerNote({ kind, metadata }) {
  const all = await rows("horizontalpodautoscalers", { namespace: metadata.namespace }).catch(() => undefined);
  const own = all?.rows.find(({ object }) => object.spec.scaleTargetRef.kind === kind && object.spec.scaleTargetRef.name === metadata.name)?.object;
  return own ? ` The autoscaler ${own.metadata.name} will change the number again, to between ${own.spec.minReplicas ?? 1} and ${own.spec.maxReplicas}.` : "";
}

/** @param {Item} volume @returns {string | undefined} */
const nodeOf = (volume) => volume.spec.nodeAffinity?.required?.nodeSelectorTerms?.[0]?.matchExpressions?.find((/** @type {Item} */ one) => one.key === "kubernetes.io/hostname")?.values?.[0];

/** @param {Item} claim */
async function nodeOfClaim({ metadata, spec }) {
  const volumes = spec.volumeName ? await rows("persistentvolumes", { search: spec.volumeName }).catch(() => undefined) : undefined;
  const own = volumes?.rows.find(({ object }) => object.metadata.name === spec.volumeName)?.object;
  return objectLink("nodes", "", own ? nodeOf(own) : metadata.annotations?.["volume.kubernetes.io/selected-node"]);
}

/** @param {Item} claim @param {Row} row */
function lastBackup(claim, { summary }) {
  const isOfBackup = (/** @type {Item} */ one) => one.reason.startsWith("Backup");
  const faults = problemsOf(claim).flatMap((problem) => [problem, ...problem.affected].filter((one) => isOfBackup(one) && one.object.name === claim.metadata.name));
  return lines([summary.time ? `${age(summary.time)} ago` : muted("Never"), ...faults.map((one) => state("warn", one.reason))]);
}

/** @param {Item} _ @param {Row} row */
function certificate(_, { summary: { time } }) {
  if (time === null) return "";
  return time > Date.now() ? `Valid until ${new Date(time).toISOString()}` : state("bad", `Expired ${age(time)} ago`);
}

/** @param {string} resource @returns {Columns} */
function charts(resource) {
  /** @type {WeakMap<Item, ReturnType<typeof usage>>} */
  const asked = new WeakMap();
  /** @param {Item} item */
  const points = (item) => (isUnheard(item) ? undefined : measured(item));
  /** @param {Item} item */
  const measured = (item) => asked.get(item) ?? asked.set(item, usage(resource, item)).get(item);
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
    "": async (item) => {
      const project = projectOf(item);
      const isSlow = project !== undefined;
      const [note, all] = await Promise.all([autoscalerNote(item), revisions(resource, item).catch(() => [])]);
      const offered = buttons({
        Scale: resource !== "daemonsets" && { question: `Scale ${keyOf(item)} to how many replicas?${note}`, number: wanted(item), isSlow, run: (replicas) => scale(resource, item, replicas) },
        Restart: { question: `Restart the pods of ${keyOf(item)}?`, isSlow, run: () => restart(resource, item) },
        "Roll back": rollBackTo(resource, item, previousOf(all)),
      });
      if (project) offered.append(link("Releases", "projects", item.metadata.namespace, project));
      return offered;
    },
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
    Status: status,
  }],
  jobs: ["Jobs", { Completions: (job) => progress(job.status?.succeeded ?? 0, job.spec.completions ?? 1), "Failed pods": (job) => job.status?.failed ?? 0, Status: status }],
  cronjobs: ["CronJobs", { Schedule: ({ spec }) => (spec.suspend ? "Suspended" : spec.schedule), "Last run": ({ status }) => age(status?.lastScheduleTime), Status: status }],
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
    Volume: ({ spec }) => objectLink("persistentvolumes", "", spec.volumeName, spec.volumeName?.slice(0, 12)),
    Node: nodeOfClaim,
    "Last backup": lastBackup,
  }],
  persistentvolumes: ["Volumes", { Status: status, Size: ({ spec }) => spec.capacity?.storage ?? "", Node: (volume) => objectLink("nodes", "", nodeOf(volume)), Claim: ({ spec }) => objectLink("persistentvolumeclaims", spec.claimRef?.namespace, spec.claimRef?.name) }],
  storageclasses: ["StorageClasses", { Provisioner: (item) => item.provisioner }],
  configmaps: ["ConfigMaps", { Keys: keys }],
  secrets: ["Secrets", { Type: (secret) => secret.type, Keys: keys, Certificate: certificate }],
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
