// @ts-check
// Requests to `balsa ui`, and the changes that the dashboard can make.

/** @typedef {Record<string, any>} Item A Kubernetes object. */

const offered = /^#token=(\w+)$/.exec(location.hash);
if (offered) {
  sessionStorage.setItem("token", offered[1]);
  history.replaceState(null, "", "#/");
}

/** @type {Record<string, string>} */
const GROUPS = {
  deployments: "apis/apps/v1", statefulsets: "apis/apps/v1", daemonsets: "apis/apps/v1", replicasets: "apis/apps/v1",
  controllerrevisions: "apis/apps/v1", jobs: "apis/batch/v1", cronjobs: "apis/batch/v1",
  horizontalpodautoscalers: "apis/autoscaling/v2", endpointslices: "apis/discovery.k8s.io/v1",
  ingresses: "apis/networking.k8s.io/v1",
};
const REVISION = "deployment.kubernetes.io/revision";

/** @param {string} path @param {RequestInit} [options] @param {Record<string, string>} [headers] */
export async function text(path, options, headers) {
  const response = await fetch(path, { ...options, headers: { ...headers, "x-balsa-token": sessionStorage.getItem("token") ?? "" } });
  const body = await response.text();
  if (response.ok) return body;
  throw new Error(body.startsWith("{") ? JSON.parse(body).message : body || response.statusText);
}

/** @param {string} path @returns {Promise<Item>} */
export const json = async (path) => JSON.parse(await text(path));

/** @param {string} namespace */
const scope = (namespace) => (namespace ? `/namespaces/${encodeURIComponent(namespace)}` : "");

/** @param {string} resource @param {string} [namespace] @param {string} [name] */
export function url(resource, namespace = "", name = "") {
  return `/cluster/${GROUPS[resource] ?? "api/v1"}${scope(namespace)}/${resource}${name && "/" + encodeURIComponent(name)}`;
}

/** @param {string} resource @param {string} [namespace] @param {string} [fieldSelector] @returns {Promise<Item[]>} */
export async function list(resource, namespace = "", fieldSelector = "") {
  return (await json(`${url(resource, namespace)}?${new URLSearchParams({ fieldSelector })}`)).items;
}

/** @param {Item} item */
export const keyOf = ({ metadata }) => `${metadata.namespace ?? ""}/${metadata.name}`;

/**
 * The recent measurements by `keyOf`. Empty if the user may not read them.
 * @param {string} resource @param {string} [namespace] @returns {Promise<Map<string, number[][]>>}
 */
export async function usage(resource, namespace = "") {
  /** @type {Item[]} */
  const items = await json(`/cluster/history${scope(namespace)}/${resource}`).then((all) => all.items, () => []);
  return new Map(items.map((item) => [keyOf(item), item.points]));
}

/** @param {string} resource @param {Item} item @param {object} body */
function patch(resource, { metadata }, body, type = "merge-patch", subresource = "") {
  const options = { method: "PATCH", body: JSON.stringify(body) };
  return text(url(resource, metadata.namespace, metadata.name) + subresource, options, { "content-type": `application/${type}+json` });
}

/** @param {string} resource @param {Item} item @param {number} replicas */
export const scale = (resource, item, replicas) => patch(resource, item, { spec: { replicas } }, "merge-patch", "/scale");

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

/** Returns to the previous revision, as `kubectl rollout undo` does. @param {string} resource @param {Item} item */
export async function rollBack(resource, item) {
  requireUnpaused(item);
  const all = await list(resource === "deployments" ? "replicasets" : "controllerrevisions", item.metadata.namespace);
  /** @param {Item} one */
  const number = (one) => Number(one.revision ?? one.metadata.annotations?.[REVISION] ?? 0);
  const owned = all.filter((one) => one.metadata.ownerReferences?.some((/** @type {Item} */ owner) => owner.uid === item.metadata.uid));
  const previous = owned.sort((a, b) => number(b) - number(a))[1];
  if (!previous) throw new Error("there is no earlier revision");
  if (previous.data) return patch(resource, item, previous.data, "strategic-merge-patch");
  delete previous.spec.template.metadata.labels["pod-template-hash"];
  return patch(resource, item, [{ op: "replace", path: "/spec/template", value: previous.spec.template }], "json-patch");
}
