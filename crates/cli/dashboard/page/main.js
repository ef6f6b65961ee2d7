// @ts-check
// Routing, periodic refresh, and the confirmation of actions.

import { json, rows } from "./api.js";
import { TABS, page } from "./pages.js";
import { actions, element, link, update } from "./view.js";

const REFRESH_MS = 2000;
const NOTICE_MS = 8000;

/** @param {string} selector */
const find = (selector) => /** @type {HTMLElement} */ (document.querySelector(selector));
const [main, stale, notice] = ["main", "#stale", "#notice"].map(find);
const dialog = /** @type {HTMLDialogElement} */ (find("#confirmation"));
const namespace = /** @type {HTMLSelectElement} */ (find("#namespace"));
const number = /** @type {HTMLInputElement} */ (find("#number"));
const search = /** @type {HTMLInputElement} */ (find("#search"));
let [generation, refreshTimer, noticeTimer] = [0, 0, 0];

/** @param {unknown} error */
const describe = (error) => (error instanceof TypeError ? `${error.message}. Is \`balsa ui\` still running?` : error instanceof Error ? error.message : String(error));

async function listNamespaces() {
  const all = await rows("namespaces", {}).catch(() => undefined);
  // A user who cannot list namespaces gets the one of the kubeconfig.
  const chosen = namespace.value || (all ? "" : ((await json("/defaults").catch(() => undefined))?.namespace ?? ""));
  const names = new Set(["", ...(all?.rows ?? []).map((row) => row.object.metadata.name), chosen]);
  update(namespace, element("select", {}, ...[...names].map((name) => element("option", { value: name }, name || "All"))));
  namespace.value = chosen;
}

/** After a failure the last content stays, with a warning, until the next attempt succeeds. */
async function refresh() {
  const own = ++generation;
  clearTimeout(refreshTimer);
  try {
    const path = (location.hash.slice(2).split("?")[0] || "cluster").split("/").map(decodeURIComponent);
    const current = [...TABS].find(([name, resources]) => name === path[0] || resources.includes(path[0]))?.[0];
    const tabs = [...TABS.keys()].map((name) => {
      const tab = link(name[0].toUpperCase() + name.slice(1), name);
      if (name === current) tab.setAttribute("aria-current", "page");
      return tab;
    });
    update(find("nav"), element("nav", {}, ...tabs));
    listNamespaces();
    const content = await page(path, { namespace: namespace.value, search: search.value });
    if (own !== generation) return;
    update(main, element("main", {}, ...content));
    stale.hidden = true;
  } catch (error) {
    if (own !== generation) return;
    stale.textContent = `Not up to date: ${describe(error)}`;
    stale.hidden = false;
  }
  if (!document.hidden) refreshTimer = setTimeout(refresh, REFRESH_MS);
}

/** @param {string} tone @param {string} message */
function notify(tone, message) {
  Object.assign(notice, { className: tone, textContent: message, hidden: false });
  clearTimeout(noticeTimer);
  noticeTimer = setTimeout(() => (notice.hidden = true), NOTICE_MS);
  refresh();
}

main.addEventListener("click", ({ target }) => {
  const action = target instanceof Node && actions.get(target);
  if (!action) return;
  if (!action.question) return void action.run(0).then(refresh);
  find("#question").textContent = action.question;
  Object.assign(number, { hidden: action.number === undefined, value: action.number ?? 0 });
  find("form").onsubmit = (event) => {
    event.preventDefault();
    dialog.close();
    action.run(number.valueAsNumber).then(() => notify("good", "The change was applied."), (error) => notify("bad", `The change failed: ${describe(error)}`));
  };
  dialog.showModal();
});
find("#cancel").addEventListener("click", () => dialog.close());
namespace.addEventListener("change", refresh);
search.addEventListener("input", refresh);
document.addEventListener("visibilitychange", refresh);
addEventListener("hashchange", ({ oldURL, newURL }) => {
  if (location.hash.startsWith("#token=")) return location.reload();
  if (oldURL.split("?")[0] !== newURL.split("?")[0]) main.replaceChildren();
  refresh();
});
refresh();
