// @ts-check
// The log on a pod's page.

import { colored } from "./ansi.js";
import { text, url } from "./api.js";
import { button, describe, element, muted, option, parameters, section } from "./view.js";

/** @typedef {import("./api.js").Item} Item */

const SHOWN_LINES = 500;
const SEARCHED_LINES = 20_000;
const BYTES_MAX = 4 * 2 ** 20;

/** The last response. It stays while the log is paused. */
let last = { path: "", nLines: 0, output: "" };
let isPaused = false;
addEventListener("hashchange", () => (isPaused = false));

/** New lines would move what the user reads or has selected. */
function isBeingRead() {
  const box = document.querySelector(".log");
  const selection = getSelection();
  return Boolean(box && (box.scrollTop < -1 || (selection && !selection.isCollapsed && box.contains(selection.anchorNode))));
}

/** `limitBytes` cuts off the end, so fewer lines are read until they fit. @param {string} path @param {number} nLines @returns {Promise<string>} */
async function tail(path, nLines) {
  const output = await text(`${path}&tailLines=${nLines}&limitBytes=${BYTES_MAX}`);
  return nLines > 1 && new Blob([output]).size >= BYTES_MAX ? tail(path, Math.ceil(nLines / 4)) : output;
}

/** @param {string} path @param {string} name */
async function download(path, name) {
  const href = URL.createObjectURL(new Blob([await text(path)], { type: "text/plain" }));
  /** @type {HTMLElement} */ (element("a", { href, download: name })).click();
  URL.revokeObjectURL(href);
}

/** @param {string} search */
function content(search) {
  const all = last.output.replace(/\n$/, "").split("\n");
  const shown = all.filter((line) => line.toLowerCase().includes(search.toLowerCase())).slice(-SHOWN_LINES);
  if (!last.output || shown.length === 0) return [muted(last.output ? `None of the last ${all.length} lines matches.` : "The log is empty.")];
  const pre = element("pre", {});
  colored(shown.join("\n")).forEach((part) => pre.append(part));
  return [element("div", { class: "log" }, pre), muted(search ? `${shown.length} matches in the last ${all.length} lines` : `The last ${shown.length} lines`)];
}

/** @param {Item} pod @param {string[]} containers @param {string} faulty */
export async function log({ metadata }, containers, faulty) {
  const container = parameters().get("container") ?? (faulty || containers[0]);
  const isPrevious = parameters().get("previous") === "true";
  const search = parameters().get("search") ?? "";
  const path = `${url("pods", metadata.namespace, metadata.name)}/log?${new URLSearchParams({ container, previous: String(isPrevious) })}`;
  const nLines = search ? SEARCHED_LINES : SHOWN_LINES;
  const isHeld = last.path === path && (isPaused || (last.nLines === nLines && isBeingRead()));
  const read = async () => {
    if (!isHeld) last = { path, nLines, output: await tail(path, nLines) };
    return content(search);
  };
  const choices = element("div", { class: "choices" }, muted("Container"), ...containers.map((one) => option(one, { container: one }, one === container)),
    muted("Run"), option("Current log", { previous: "false" }, !isPrevious), option("Previous log", { previous: "true" }, isPrevious),
    button(isPaused ? "Resume" : "Pause", () => (isPaused = !isPaused)), button("Download", () => download(path, `${metadata.name}-${container}.log`)));
  return section(isHeld ? "Log (paused)" : "Log", choices, ...(await read().catch((error) => [muted(describe(error))])));
}
