// @ts-check
// Shows the colors of terminal output. All other escape sequences are dropped, and the text stays text.

import { element } from "./view.js";

/** @typedef {{color?: number, background?: number, bold?: boolean, inverse?: boolean}} Style */

const ESCAPE = /\x1b(?:\[([\d;:?]*)[ -/]*([@-~])|\][^\x07\x1b\n]*(?:\x07|\x1b\\)?|[()][A-Z\d]|[@-Z\\-_=>])/g;
const GRAY = 7;

/** The nearest of the eight basic colors, which the style sheet keeps readable in both themes. @param {number[]} rgb */
function nearest(rgb) {
  const top = Math.max(...rgb);
  return top - Math.min(...rgb) < 40 ? GRAY : rgb.reduce((bits, value, at) => bits | (value > top * 0.6 ? 1 << at : 0), 0);
}

/** Consumes the arguments of the codes 38 and 48. @param {number[]} codes */
function extended(codes) {
  if (codes.shift() === 2) return nearest(codes.splice(0, 3));
  const index = codes.shift() ?? 0;
  if (index < 16 || index > 231) return index < 16 ? index % 8 : GRAY;
  return nearest([36, 6, 1].map((step) => (Math.floor((index - 16) / step) % 6) * 51));
}

/** @param {Style} before @param {number[]} codes @returns {Style} */
function restyle(before, codes) {
  let style = { ...before };
  for (let code = codes.shift(); code !== undefined; code = codes.shift()) {
    const [tens, last] = [Math.floor(code / 10), code % 10];
    if (code === 0) style = {};
    else if (code === 1 || code === 22) style.bold = code === 1;
    else if (code === 7 || code === 27) style.inverse = code === 7;
    else if (tens === 3 || tens === 9) style.color = last === 9 ? undefined : last === 8 ? extended(codes) : last;
    else if (tens === 4 || tens === 10) style.background = last === 9 ? undefined : last === 8 ? extended(codes) : last;
  }
  return style;
}

/** @param {string} text @returns {(Node | string)[]} */
export function colored(text) {
  /** @type {(Node | string)[]} */
  const parts = [];
  let [style, at] = [/** @type {Style} */ ({}), 0];
  /** @param {string} run */
  function add(run) {
    const { color, background, bold, inverse } = style;
    const classes = [color !== undefined && `c${color}`, background !== undefined && `b${background}`, bold && "bold", inverse && "inverse"].filter(Boolean).join(" ");
    if (run) parts.push(classes ? element("span", { class: classes }, run) : run);
  }
  for (const match of text.matchAll(ESCAPE)) {
    add(text.slice(at, match.index));
    at = match.index + match[0].length;
    if (match[2] === "m") style = restyle(style, match[1].split(/[;:]/).map(Number));
  }
  add(text.slice(at));
  return parts;
}
