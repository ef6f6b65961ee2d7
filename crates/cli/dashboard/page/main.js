// @ts-check
// Routing, periodic refresh, and the confirmation of actions.

import { FORBIDDEN, cached, forget, json, rows } from "./api.js";
import { TABS, page } from "./pages.js";
import { known, readProblems } from "./problems.js";
import { actions, describe, element, link, parameters, setParameters, update } from "./view.js";

const REFRESH_MS = 2000;
const NOTICE_MS = 8000;
/** Content of this age is marked, even while a request is under way. */
const FRESH_MS = 10_000;

/** @param {string} selector */
const find = (selector) => /** @type {HTMLElement} */ (document.querySelector(selector));
const [main, stale, notice] = ["main", "#stale", "#notice"].map(find);
const dialog = /** @type {HTMLDialogElement} */ (find("#confirmation"));
const namespace = /** @type {HTMLInputElement} */ (find("#namespace"));
const number = /** @type {HTMLInputElement} */ (find("#number"));
const search = /** @type {HTMLInputElement} */ (find("#search"));
let [generation, refreshTimer, noticeTimer] = [0, 0, 0];

let shownAt = Date.now();

/** @param {unknown} error */
const isForbidden = (error) => error instanceof Error && error.cause === FORBIDDEN;

/** The field offers the namespaces that match what is typed. */
async function listNamespaces() {
  const all = await rows("namespaces", { search: namespace.value === parameters().get("namespace") ? "" : namespace.value }).catch(() => undefined);
  update(find("#namespaces"), element("datalist", {}, ...(all?.rows ?? []).map(({ object }) => element("option", { value: object.metadata.name }))));
}

/** A user who may not read the whole cluster starts in the kubeconfig's namespace. @param {string} chosen @returns {Promise<typeof known>} */
async function currentProblems(chosen) {
  try {
    const { problems, doubt } = await readProblems(chosen);
    return { problems, doubt: doubt ?? "", isForbidden: false };
  } catch (error) {
    const own = isForbidden(error) && !chosen ? (await cached("defaults", Infinity, () => json("/defaults"))).namespace : "";
    if (!own) return { problems: [], doubt: error instanceof TypeError ? "`balsa ui` does not respond. Is it still running?" : describe(error), isForbidden: isForbidden(error) };
    setParameters({ namespace: own });
    return currentProblems(own);
  }
}

/** An empty reason means that the page is current. @param {string} reason */
function markStale(reason, isContentOld = true) {
  Object.assign(stale, { textContent: reason && `Not up to date: ${reason}`, hidden: !reason });
  main.classList.toggle("stale", Boolean(reason) && isContentOld);
}

/** @param {string} first The first part of the page's path. */
function showHeader(first) {
  const current = [...TABS].find(([name, resources]) => name === first || resources.includes(first))?.[0];
  const tabs = [...TABS.keys()].map((name) => {
    const tab = link(name[0].toUpperCase() + name.slice(1), name);
    if (name === current) tab.setAttribute("aria-current", "page");
    return tab;
  });
  update(find("nav"), element("nav", {}, ...tabs));
  for (const field of [namespace, search]) if (field !== document.activeElement) field.value = parameters().get(field.id) ?? "";
  listNamespaces();
}

/** After a failure the last content stays, in gray and with a warning, until the next attempt succeeds. */
async function refresh() {
  const own = ++generation;
  clearTimeout(refreshTimer);
  let outage = "";
  try {
    const path = (location.hash.slice(2).split("?")[0] || "cluster").split("/").map(decodeURIComponent);
    showHeader(path[0]);
    // An object's page has the problems of its own namespace, whichever is chosen.
    const scope = path.length === 3 && parameters().has("namespace") ? path[1].replace(/^-$/, "") : (parameters().get("namespace") ?? "");
    const found = await currentProblems(scope);
    if (own !== generation) return;
    Object.assign(known, found);
    outage = found.isForbidden ? "" : found.doubt;
    // The front page shows nothing old during an outage.
    const isOld = path[0] !== "cluster";
    if (outage) markStale(outage);
    const content = await page(path, { namespace: parameters().get("namespace") ?? "", search: parameters().get("search") ?? "" });
    if (own !== generation) return;
    update(main, element("main", {}, ...content));
    shownAt = Date.now();
    markStale(outage, isOld);
  } catch (error) {
    if (own !== generation) return;
    markStale(outage || describe(error));
  }
  if (!document.hidden) refreshTimer = setTimeout(refresh, REFRESH_MS);
}

function markIfOld() {
  if (stale.hidden && Date.now() - shownAt > FRESH_MS) markStale(`the last update was at ${new Date(shownAt).toLocaleTimeString()}`);
}

/** Only a success goes away by itself. @param {"good" | "bad" | "muted"} tone @param {string} message */
function notify(tone, message) {
  Object.assign(notice, { className: tone, textContent: message, hidden: false });
  clearTimeout(noticeTimer);
  if (tone === "good") noticeTimer = setTimeout(() => (notice.hidden = true), NOTICE_MS);
  forget();
  refresh();
}

main.addEventListener("click", ({ target }) => {
  const action = target instanceof Node && actions.get(target);
  if (!action) return;
  if (!action.question) return void action.run(0).then(refresh, (error) => notify("bad", describe(error)));
  find("#question").textContent = action.question;
  Object.assign(number, { hidden: action.number === undefined, value: action.number ?? 0 });
  find("form").onsubmit = (event) => {
    event.preventDefault();
    dialog.close();
    if (action.isSlow) notify("muted", "The change is under way. It is complete when the services work.");
    action.run(number.valueAsNumber).then(() => notify("good", "The change was applied."), (error) => notify("bad", `The change failed: ${describe(error)}`));
  };
  dialog.showModal();
});
find("#cancel").addEventListener("click", () => dialog.close());
notice.addEventListener("click", () => (notice.hidden = true));
namespace.addEventListener("input", listNamespaces);
for (const field of [namespace, search]) {
  field.addEventListener(field === search ? "input" : "change", () => {
    setParameters({ [field.id]: field === search ? field.value : field.value.trim() });
    refresh();
  });
}
document.addEventListener("visibilitychange", () => {
  markIfOld();
  refresh();
});
setInterval(markIfOld, REFRESH_MS);
addEventListener("hashchange", ({ oldURL, newURL }) => {
  if (location.hash.startsWith("#token=")) return location.reload();
  if (oldURL.split("?")[0] !== newURL.split("?")[0]) main.replaceChildren();
  for (const field of [namespace, search]) field.value = parameters().get(field.id) ?? "";
  refresh();
});
refresh();
