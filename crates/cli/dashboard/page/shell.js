// @ts-check
// The shell dialog. `balsa ui` emulates the terminal, and this page draws its screen and sends the keys.

import { colored } from "./ansi.js";
import { token } from "./api.js";

/** @type {Record<string, string>} */
const KEYS = {
  Enter: "\r", Backspace: "\x7f", Tab: "\t", Escape: "\x1b", Insert: "\x1b[2~", Delete: "\x1b[3~", PageUp: "\x1b[5~", PageDown: "\x1b[6~",
  F1: "\x1bOP", F2: "\x1bOQ", F3: "\x1bOR", F4: "\x1bOS", F5: "\x1b[15~", F6: "\x1b[17~", F7: "\x1b[18~", F8: "\x1b[19~", F9: "\x1b[20~", F10: "\x1b[21~",
};
/** The size of a character in the style sheet's terminal font. */
const LINE_PIXELS = 18;
const COLUMN_PIXELS = 7.25;
/** @type {Record<string, string>} */
const ARROWS = { ArrowUp: "A", ArrowDown: "B", ArrowRight: "C", ArrowLeft: "D", Home: "H", End: "F" };

/** What a terminal sends for a key, or nothing if the browser should handle it. @param {KeyboardEvent} event @param {boolean} applicationKeys */
function sequence({ key, ctrlKey, altKey, metaKey, shiftKey }, applicationKeys) {
  if (metaKey || (ctrlKey && (key === "v" || shiftKey)) || (shiftKey && key === "Tab")) return "";
  // 1, plus 1 for Shift, 2 for Alt and 4 for Control.
  const modifiers = 1 + Number(shiftKey) + 2 * Number(altKey) + 4 * Number(ctrlKey);
  if (ARROWS[key] && modifiers > 1) return `\x1b[1;${modifiers}${ARROWS[key]}`;
  if (ARROWS[key]) return (applicationKeys ? "\x1bO" : "\x1b[") + ARROWS[key];
  if ([...key].length > 1) return KEYS[key] ?? "";
  if (altKey && !ctrlKey && /^[a-z.]$/.test(key)) return `\x1b${key}`;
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
  /** What is typed while the connection opens. @type {string[]} */
  const early = [];
  socket.onopen = () => early.forEach((message) => socket.send(message));
  /** @param {object} input */
  function send(input) {
    if (socket.readyState === WebSocket.CONNECTING) early.push(JSON.stringify(input));
    else if (socket.readyState === WebSocket.OPEN) socket.send(JSON.stringify(input));
  }
  /** @param {Event} event @param {{keys?: string, scroll?: number}} input */
  function handle(event, input) {
    if (!input.keys && !input.scroll) return;
    event.preventDefault();
    send(input);
  }
  screen.onkeydown = (event) => {
    const pages = event.shiftKey ? { PageUp: 1, PageDown: -1 }[event.key] : 0;
    handle(event, pages ? { scroll: pages * Math.floor(screen.clientHeight / LINE_PIXELS / 2) } : { keys: sequence(event, applicationKeys) });
  };
  screen.onwheel = (event) => handle(event, { scroll: -3 * Math.sign(event.deltaY) });
  screen.onpaste = (event) => handle(event, { keys: event.clipboardData?.getData("text").replace(/\r?\n/g, "\r") });
  const sizes = new ResizeObserver(([{ contentRect }]) => {
    if (contentRect.width) send({ size: [contentRect.height / LINE_PIXELS, contentRect.width / COLUMN_PIXELS].map((side) => Math.max(2, Math.floor(side))) });
  });
  sizes.observe(screen);
  dialog.onclose = () => {
    sizes.disconnect();
    socket.close();
  };
  dialog.showModal();
  screen.focus();
}
