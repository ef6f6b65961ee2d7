// @ts-check
// Requests to `balsa ui`, and the changes that the dashboard can make.

/** @typedef {Record<string, any>} Item A Kubernetes object. */

const offered = /^#token=(\w+)$/.exec(location.hash);
if (offered) {
  sessionStorage.setItem("token", offered[1]);
  history.replaceState(null, "", "#/");
}

/** @typedef {{tone: "good" | "warn" | "bad" | "muted", status: string, reason: string, container: string, restarts: number}} Summary */
/** @typedef {{summary: Summary, object: Item}} Row */
/** @typedef {{total: number, good: number, rows: Row[]}} Rows */

/** The API version of each built-in resource outside the core group. Any other is written `RESOURCE.VERSION.GROUP`. @type {Map<string, string>} */
const VERSIONS = new Map(Object.entries({
  deployments: "apps/v1", statefulsets: "apps/v1", daemonsets: "apps/v1", replicasets: "apps/v1", controllerrevisions: "apps/v1",
  jobs: "batch/v1", cronjobs: "batch/v1", horizontalpodautoscalers: "autoscaling/v2", endpointslices: "discovery.k8s.io/v1",
  ingresses: "networking.k8s.io/v1", storageclasses: "storage.k8s.io/v1", customresourcedefinitions: "apiextensions.k8s.io/v1",
}));

/** @param {string} resource @returns {[group: string, version: string, plural: string]} */
function parts(resource) {
  const [plural, version, ...group] = resource.split(".");
  if (version) return [group.join("."), version, plural];
  const [builtIn, served] = (VERSIONS.get(plural) ?? "/v1").split("/");
  return [builtIn, served, plural];
}

/** The resource of a reference, by the usual rule for plurals. @param {Item} reference */
export function resourceOf({ apiVersion = "v1", kind = "" }) {
  const plural = kind.toLowerCase().replace(/(s|x|ch|sh)$/, "$1e").replace(/([^aeiou])y$/, "$1ie") + "s";
  const [group, version] = apiVersion.split("/");
  return !version || VERSIONS.get(plural) === apiVersion ? plural : `${plural}.${version}.${group}`;
}

export const token = () => sessionStorage.getItem("token") ?? "";

const REVISION = "deployment.kubernetes.io/revision";

/** @param {string} path @param {RequestInit} [options] @param {Record<string, string>} [headers] */
export async function text(path, options, headers) {
  const response = await fetch(path, { ...options, headers: { ...headers, "x-balsa-token": token() } });
  const body = await response.text();
  if (response.ok) return body;
  throw new Error(body.startsWith("{") ? JSON.parse(body).message : body || response.statusText, { cause: response.status });
}

/** @param {string} path @returns {Promise<Item>} */
export const json = async (path) => JSON.parse(await text(path));

/** @param {string} namespace */
const scope = (namespace) => (namespace ? `/namespaces/${encodeURIComponent(namespace)}` : "");

/** @param {string} resource @param {string} [namespace] @param {string} [name] */
export function url(resource, namespace = "", name = "", route = "cluster") {
  const [group, version, plural] = parts(resource).map(encodeURIComponent);
  return `/${route}/${group ? `apis/${group}` : "api"}/${version}${scope(namespace)}/${plural}${name && "/" + encodeURIComponent(name)}`;
}

/** One page of a resource. `rows.rs` lists the parameters. @param {string} resource @param {Record<string, string>} query */
export const rows = async (resource, query) => /** @type {Rows} */ (await json(`/rows/${parts(resource).map(encodeURIComponent).join("/")}?${new URLSearchParams(query)}`));

/** The objects that belong to any of `parents`. @param {string} resource @param {Item[]} parents @returns {Promise<Item[]>} */
export async function children(resource, parents) {
  if (parents.length === 0) return [];
  const query = { namespace: parents[0].metadata.namespace ?? "", parents: parents.map((one) => one.metadata.uid).join(","), sort: "Age" };
  return (await rows(resource, query)).rows.map((row) => row.object);
}

/** @param {Item} item */
export const keyOf = ({ metadata }) => `${metadata.namespace ?? ""}/${metadata.name}`;

/** The recent measurements of one object, if there are any that the user may read. @param {string} resource @param {Item} item @returns {Promise<number[][] | undefined>} */
export function usage(resource, { metadata }) {
  return json(`/cluster/history${scope(metadata.namespace ?? "")}/${resource}/${encodeURIComponent(metadata.name)}`).then((one) => one.points, () => undefined);
}

/** @param {string} resource @param {Item} item @param {object} body */
function patch(resource, { metadata }, body, type = "merge-patch", subresource = "") {
  const options = { method: "PATCH", body: JSON.stringify(body) };
  return text(url(resource, metadata.namespace, metadata.name) + subresource, options, { "content-type": `application/${type}+json` });
}

/** @param {string} resource @param {Item} item @param {number} replicas */
export const scale = (resource, item, replicas) => patch(resource, item, { spec: { replicas } }, "merge-patch", "/scale");

/** The UID protects a replacement with the same name. @param {Item} pod */
export function deletePod({ metadata }) {
  const options = { method: "DELETE", body: JSON.stringify({ preconditions: { uid: metadata.uid } }) };
  return text(url("pods", metadata.namespace, metadata.name), options, { "content-type": "application/json" });
}

/** @param {Item} node @param {boolean} unschedulable */
export const cordon = (node, unschedulable) => patch("nodes", node, { spec: { unschedulable } });

/** @param {Item} item */
function requireUnpaused(item) {
  if (item.spec.paused) throw new Error("the rollout is paused; run `kubectl rollout resume` first");
}

/** @param {string} resource @param {Item} item */
export async function restart(resource, item) {
  requireUnpaused(item);
  const annotations = { "kubectl.kubernetes.io/restartedAt": new Date().toISOString() };
  return patch(resource, item, { spec: { template: { metadata: { annotations } } } });
}

/** @param {Item} one A ReplicaSet or a ControllerRevision. */
export const revisionOf = (one) => Number(one.revision ?? one.metadata.annotations?.[REVISION] ?? 0);

/** The newest first. @param {string} resource @param {Item} item */
export async function revisions(resource, item) {
  const all = await children(resource === "deployments" ? "replicasets" : "controllerrevisions", [item]);
  return all.sort((a, b) => revisionOf(b) - revisionOf(a));
}

/** Returns to the previous revision, as `kubectl rollout undo` does. @param {string} resource @param {Item} item */
export async function rollBack(resource, item) {
  requireUnpaused(item);
  const previous = (await revisions(resource, item))[1];
  if (!previous) throw new Error("there is no earlier revision");
  if (previous.data) return patch(resource, item, previous.data, "strategic-merge-patch");
  delete previous.spec.template.metadata.labels["pod-template-hash"];
  return patch(resource, item, [{ op: "replace", path: "/spec/template", value: previous.spec.template }], "json-patch");
}
