// @ts-check
// Routing, periodic refresh, and the confirmation of actions.

import { list } from "./api.js";
import { PAGES } from "./pages.js";
import { actions, element, link, update } from "./view.js";

const REFRESH_MS = 2000;
const NOTICE_MS = 8000;

/** @param {string} selector */
const find = (selector) => /** @type {HTMLElement} */ (document.querySelector(selector));
const [main, stale, notice] = ["main", "#stale", "#notice"].map(find);
const dialog = /** @type {HTMLDialogElement} */ (find("dialog"));
const namespace = /** @type {HTMLSelectElement} */ (find("#namespace"));
const number = /** @type {HTMLInputElement} */ (find("#number"));
let [generation, refreshTimer, noticeTimer] = [0, 0, 0];

/** @param {unknown} error */
const describe = (error) => (error instanceof TypeError ? `${error.message}. Is \`balsa ui\` still running?` : error instanceof Error ? error.message : String(error));

async function listNamespaces() {
  const [chosen, all] = [namespace.value, await list("namespaces").catch(() => undefined)];
  if (!all) return;
  const names = new Set(["", ...all.map((one) => one.metadata.name), chosen]);
  update(namespace, element("select", {}, ...[...names].map((name) => element("option", { value: name }, name || "All"))));
  namespace.value = chosen;
}

/** After a failure the last content stays, with a warning, until the next attempt succeeds. */
async function refresh() {
  const own = ++generation;
  clearTimeout(refreshTimer);
  try {
    const [first, ...path] = location.hash.slice(2).split("/").map(decodeURIComponent);
    const current = PAGES.has(first) ? first : "cluster";
    const tabs = [...PAGES.keys()].map((name) => {
      const tab = link(name[0].toUpperCase() + name.slice(1), name);
      if (name === current) tab.setAttribute("aria-current", "page");
      return tab;
    });
    update(find("nav"), element("nav", {}, ...tabs));
    listNamespaces();
    const content = (await PAGES.get(current)?.(namespace.value, ...path)) ?? [];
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
document.addEventListener("visibilitychange", refresh);
addEventListener("hashchange", () => {
  if (location.hash.startsWith("#token=")) return location.reload();
  main.replaceChildren();
  refresh();
});
refresh();
