// @ts-check
// Requests to `balsa ui`, and the changes that the dashboard can make.

/** @typedef {Record<string, any>} Item A Kubernetes object. */

const offered = new URLSearchParams(location.hash.slice(1));
if (location.hash.startsWith("#token=")) {
  // The storage belongs to this port, so a link works in any tab while this `balsa ui` runs.
  localStorage.setItem("token", offered.get("token") ?? "");
  history.replaceState(null, "", `#/${offered.get("page") ?? ""}`);
}

export const FORBIDDEN = 403;
const REQUEST_MS = 15_000;

/** @typedef {{tone: "good" | "warn" | "bad" | "muted", status: string, reason: string, container: string, restarts: number, time: number | null}} Summary */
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

export const token = () => localStorage.getItem("token") ?? "";

const RESTARTED_AT = "kubectl.kubernetes.io/restartedAt";
const REVISION = "deployment.kubernetes.io/revision";

/** @param {string} path @param {RequestInit} [options] @param {Record<string, string>} [headers] */
export async function text(path, options, headers) {
  const response = await fetch(path, { signal: AbortSignal.timeout(REQUEST_MS), ...options, headers: { ...headers, "x-balsa-token": token() } });
  const body = await response.text();
  if (response.ok) return body;
  throw new Error(body.startsWith("{") ? JSON.parse(body).message : body || response.statusText, { cause: response.status });
}

/** @param {string} path @returns {Promise<Item>} */
export const json = async (path) => JSON.parse(await text(path));

/** @type {Map<string, {result: Promise<Item>, until: number}>} */
const recent = new Map();

/** For what is costly to read on every refresh. A failure is not kept. @param {string} key @param {number} ms @param {() => Promise<Item>} read */
export function cached(key, ms, read) {
  for (const [other, { until }] of recent) if (until < Date.now()) recent.delete(other);
  const entry = recent.get(key) ?? { result: read(), until: Date.now() + ms };
  recent.set(key, entry);
  entry.result.catch(() => recent.delete(key));
  return entry.result;
}
export const forget = () => recent.clear();

/** Runs `balsa app`; `projects.rs` lists the commands. A change can take minutes. @param {string} namespace @param {string} project @param {string | object} command */
export function app(namespace, project, command) {
  const options = { method: "POST", body: JSON.stringify({ namespace, project, command }) };
  return text("/app/", typeof command === "string" ? options : { ...options, signal: null });
}

/** The project that an object belongs to, if `balsa deploy` has written it. @param {Item} item @returns {string | undefined} */
export const projectOf = ({ metadata }) => metadata.annotations?.["deploy.balsa.dev/project"];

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
export function scale(resource, item, replicas) {
  const project = projectOf(item);
  if (project) return app(item.metadata.namespace, project, { scale: { service: item.metadata.name, replicas } });
  return patch(resource, item, { spec: { replicas } }, "merge-patch", "/scale");
}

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
  const project = projectOf(item);
  if (project) return app(item.metadata.namespace, project, { restart: { service: item.metadata.name } });
  requireUnpaused(item);
  const annotations = { [RESTARTED_AT]: new Date().toISOString() };
  return patch(resource, item, { spec: { template: { metadata: { annotations } } } });
}

/** @param {Item} one A ReplicaSet or a ControllerRevision. */
export const revisionOf = (one) => Number(one.revision ?? one.metadata.annotations?.[REVISION] ?? 0);

/** The newest first. @param {string} resource @param {Item} item */
export async function revisions(resource, item) {
  const all = await children(resource === "deployments" ? "replicasets" : "controllerrevisions", [item]);
  return all.sort((a, b) => revisionOf(b) - revisionOf(a));
}

/** @param {Item} revision @returns {Item} */
export const templateOf = (revision) => (revision.data ?? revision).spec?.template ?? {};

/** A revision's template, without what a restart changes. @param {Item} revision */
function essence(revision) {
  const { metadata, spec } = templateOf(revision);
  const kept = (/** @type {Item | undefined} */ map) => Object.entries(map ?? {}).filter(([key]) => ![RESTARTED_AT, "pod-template-hash"].includes(key));
  return JSON.stringify([kept(metadata?.labels), kept(metadata?.annotations), spec]);
}

/** The newest revision that differs from the current one by more than a restart. @param {Item[]} all The newest first. */
export const previousOf = (all) => all.find((one) => essence(one) !== essence(all[0]));

/** As `kubectl rollout undo --to-revision` does. @param {string} resource @param {Item} item @param {Item} revision */
export async function rollBack(resource, item, revision) {
  requireUnpaused(item);
  if (revision.data) return patch(resource, item, revision.data, "strategic-merge-patch");
  const value = structuredClone(revision.spec.template);
  delete value.metadata.labels["pod-template-hash"];
  return patch(resource, item, [{ op: "replace", path: "/spec/template", value }], "json-patch");
}
