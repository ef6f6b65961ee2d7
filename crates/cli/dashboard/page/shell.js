// @ts-check
// The shell dialog. `balsa ui` emulates the terminal, and this page draws its screen and sends the keys.

import { colored } from "./ansi.js";
import { token } from "./api.js";

/** @type {Record<string, string>} */
const KEYS = { Enter: "\r", Backspace: "\x7f", Tab: "\t", Escape: "\x1b", Delete: "\x1b[3~", PageUp: "\x1b[5~", PageDown: "\x1b[6~" };
/** @type {Record<string, string>} */
const ARROWS = { ArrowUp: "A", ArrowDown: "B", ArrowRight: "C", ArrowLeft: "D", Home: "H", End: "F" };

/** What a terminal sends for a key, or nothing if the browser should handle it. @param {KeyboardEvent} event @param {boolean} applicationKeys */
function sequence({ key, ctrlKey, altKey, metaKey, shiftKey }, applicationKeys) {
  if (metaKey || (ctrlKey && (key === "v" || shiftKey)) || (shiftKey && key === "Tab")) return "";
  if (ARROWS[key]) return (applicationKeys ? "\x1bO" : "\x1b[") + ARROWS[key];
  if ([...key].length > 1) return KEYS[key] ?? "";
  return ctrlKey && !altKey ? String.fromCharCode(key.toUpperCase().charCodeAt(0) & 31) : key;
}

/** @param {string} namespace @param {string} pod @param {string} container */
export function openShell(namespace, pod, container) {
  const dialog = /** @type {HTMLDialogElement} */ (document.querySelector("#shell"));
  const [title, screen, ending] = ["h2", "pre", "p"].map((tag) => /** @type {HTMLElement} */ (dialog.querySelector(tag)));
  const socket = new WebSocket(`ws://${location.host}/shell/${[namespace, pod, container].map(encodeURIComponent).join("/")}`, token());
  let applicationKeys = false;
  [title.textContent, screen.textContent, ending.textContent] = [`${namespace}/${pod}: ${container}`, "", ""];
  socket.onmessage = ({ data }) => {
    const message = JSON.parse(data);
    if ("ended" in message) return (ending.textContent = message.ended);
    applicationKeys = message.applicationKeys;
    screen.replaceChildren(...colored(message.screen));
  };
  socket.onclose = () => (ending.textContent ||= "The connection has closed.");
  /** @param {Event} event @param {string} keys */
  function send(event, keys) {
    if (!keys || socket.readyState !== WebSocket.OPEN) return;
    event.preventDefault();
    socket.send(keys);
  }
  screen.onkeydown = (event) => send(event, sequence(event, applicationKeys));
  screen.onpaste = (event) => send(event, event.clipboardData?.getData("text").replace(/\r?\n/g, "\r") ?? "");
  dialog.onclose = () => socket.close();
  dialog.showModal();
  screen.focus();
}
