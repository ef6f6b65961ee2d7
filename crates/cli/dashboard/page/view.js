// @ts-check
// Building blocks of the pages. Strings only ever become text nodes and attribute values, never markup.

/** @typedef {Node | string | number} Content */
/** @typedef {{question: string, number?: number, isSlow?: boolean, run: (number: number) => Promise<unknown>}} Action */

const ROWS_MAX = 500;
const MEASUREMENT_AGE_MAX_MS = 60_000;
const CHART_MS = 15 * 60_000;
/** @type {WeakMap<Node, Action>} */
export const actions = new WeakMap();

/** @param {string} tag @param {Record<string, string | number>} attributes @param {Content[]} children */
export function element(tag, attributes, ...children) {
  const isSvg = tag === "svg" || tag === "polyline";
  const made = isSvg ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, String(value));
  made.append(...children.map((child) => (child instanceof Node ? child : String(child))));
  return made;
}

/** @param {Node} node */
const identity = (node) => (node instanceof Element ? node.getAttribute("data-key") : null);

/** Changes `old` to equal `fresh` in place, which keeps the focus, the selection and scrolling. An element with a `data-key` never becomes one with another. @param {Node} old @param {Node} fresh */
export function update(old, fresh) {
  const after = [...fresh.childNodes];
  const wantedKeys = new Set(after.map(identity));
  [...old.childNodes].filter((one) => identity(one) !== null && !wantedKeys.has(identity(one))).forEach((gone) => gone.remove());
  const keyed = new Map([...old.childNodes].map((one) => [identity(one), one]));
  after.forEach((wanted, at) => {
    const there = old.childNodes[at];
    const key = identity(wanted);
    const present = key !== null ? keyed.get(key) : there && identity(there) === null ? there : undefined;
    keyed.delete(key);
    if (!present || present !== there) old.insertBefore(present ?? wanted, there ?? null);
    if (!present) return;
    if (present.nodeName !== wanted.nodeName) present.replaceWith(wanted);
    else if (present instanceof Element && wanted instanceof Element) {
      present.getAttributeNames().filter((name) => !wanted.hasAttribute(name)).forEach((name) => present.removeAttribute(name));
      for (const { name, value } of wanted.attributes) if (present.getAttribute(name) !== value) present.setAttribute(name, value);
      const action = actions.get(wanted);
      if (action) actions.set(present, action);
      update(present, wanted);
    } else if (present.nodeValue !== wanted.nodeValue) present.nodeValue = wanted.nodeValue;
  });
  [...old.childNodes].slice(after.length).forEach((extra) => extra.remove());
}

/** A link keeps the chosen namespace. @param {string} label @param {string[]} path */
export function link(label, ...path) {
  const namespace = parameters().get("namespace");
  return element("a", { href: `#/${path.map(encodeURIComponent).join("/")}${namespace ? `?${new URLSearchParams({ namespace })}` : ""}` }, label);
}

/** @param {unknown} error */
export function describe(error) {
  if (error instanceof DOMException && error.name === "TimeoutError") return "the cluster did not respond in time";
  return error instanceof Error ? error.message : String(error);
}

/** A button that acts without a confirmation. @param {string} label @param {() => unknown} run */
export function button(label, run) {
  const made = element("button", {}, label);
  actions.set(made, { question: "", run: async () => run() });
  return made;
}

/** @param {string} title @param {Content[]} content */
export const section = (title, ...content) => element("section", { "data-key": title.replace(/ \(.*/, "") }, element("h2", {}, title), ...content);

/** @param {Content} content */
export const muted = (content) => element("span", { class: "muted" }, content);

/** @param {"good" | "warn" | "bad" | "muted"} tone @param {string} label */
export const state = (tone, label) => element("span", { class: `state ${tone}` }, label);

/** @param {Record<string, Content>} values */
export function tiles(values) {
  return element("div", { class: "tiles" }, ...Object.entries(values).map(([name, value]) => element("section", {}, muted(name), element("b", {}, value))));
}

/** @template T @param {T[]} items @param {Record<string, (item: T) => Content>} columns @param {{heading?: (name: string) => Content, key?: (item: T) => string}} options */
export function table(items, columns, { heading = (name) => name, key } = {}) {
  if (items.length === 0) return muted("None");
  const head = element("tr", {}, ...Object.keys(columns).map((name) => element("th", { scope: "col" }, heading(name))));
  const rows = items.slice(0, ROWS_MAX).map((item) => element("tr", key ? { "data-key": key(item) } : {}, ...Object.values(columns).map((cell) => element("td", {}, cell(item)))));
  const more = items.length > ROWS_MAX ? muted(`Showing the first ${ROWS_MAX} of ${items.length}.`) : "";
  return element("div", {}, element("table", {}, element("thead", {}, head), element("tbody", {}, ...rows)), more);
}

/** Labelled values; empty ones are left out. @param {Record<string, Content | undefined>} values */
export function facts(values) {
  return element("dl", {}, ...Object.entries(values).flatMap(([name, value]) => (value === undefined || value === "" ? [] : [element("div", {}, element("dt", {}, name), element("dd", {}, value))])));
}

/** @param {Content[]} items */
export const lines = (items) => element("div", {}, ...items.map((item) => element("div", {}, item)));

/** The parameters after `?` in the page's address. */
export const parameters = () => new URLSearchParams(location.hash.split("?")[1]);

/** Changes parameters without a new entry in the browser's history. An empty value removes one. @param {Record<string, string>} changes */
export function setParameters(changes) {
  const changed = new URLSearchParams(Object.entries({ ...Object.fromEntries(parameters()), ...changes }).filter(([, value]) => value));
  history.replaceState(null, "", `${location.hash.split("?")[0] || "#/"}?${changed}`.replace(/\?$/, ""));
}

/** A link to the current page with changed parameters. @param {string} label @param {Record<string, string>} changes */
export function option(label, changes, isCurrent = false) {
  const changed = new URLSearchParams({ ...Object.fromEntries(parameters()), ...changes });
  return isCurrent ? element("b", {}, label) : element("a", { href: `${location.hash.split("?")[0]}?${changed}` }, label);
}

/** A quantity such as `500m` or `2Gi` as a number. @param {string | undefined} text */
export function quantity(text) {
  const [, number, unit] = /^([\d.]+(?:e\d+)?)([a-zA-Z]*)$/.exec(text ?? "") ?? [];
  if (!number) return 0;
  const power = unit ? "KMGTP".indexOf(unit[0].toUpperCase()) + 1 : 0;
  return unit === "m" ? Number(number) / 1000 : Number(number) * (unit.endsWith("i") ? 1024 : 1000) ** power;
}

/** @param {Record<string, Action | false>} offered */
export function buttons(offered) {
  const made = Object.entries(offered).flatMap(([label, action]) => {
    if (!action) return [];
    const button = element("button", { title: action.question }, label);
    actions.set(button, action);
    return [button];
  });
  return element("div", { class: "actions" }, ...made);
}

/** @param {number} done @param {number} total */
export function progress(done, total) {
  return element("span", { class: "chart" }, element("progress", { value: Math.min(done, total), max: total || 1 }), `${done}/${total}`);
}

/** One column of (time, value, value) points, with the latest value. The top is the capacity, if there is one. @param {number[][] | undefined} points @param {number} column @param {string} unit */
export function chart(points, column, unit, capacity = 0) {
  points = points?.filter((point) => point[column] !== null);
  const last = points?.at(-1);
  if (!points || !last) return muted("No data");
  if (Date.now() - last[0] > MEASUREMENT_AGE_MAX_MS) return muted(`No data for ${age(last[0])}`);
  const [span, top] = [Math.min(CHART_MS, last[0] - points[0][0]) || 1, Math.max(1, capacity, ...points.map((point) => point[column]))];
  const line = points.map((point) => `${(100 - (100 * (last[0] - point[0])) / span).toFixed(1)},${(98 - (94 * point[column]) / top).toFixed(1)}`);
  const label = `Last ${Math.ceil(span / 60_000)} min, from 0 to ${Number(top.toFixed(1))}${unit}`;
  const drawing = element("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": label }, element("polyline", { points: line.join(" ") }));
  return element("span", { class: "chart", title: label }, drawing, `${Number(last[column].toFixed(last[column] < 10 ? 1 : 0))}${unit}`, muted(capacity ? `of ${Math.round(capacity)}${unit}` : ""));
}

/** @param {string | number | undefined} time */
export function age(time) {
  if (!time) return "";
  const seconds = Math.max(0, (Date.now() - new Date(time).getTime()) / 1000);
  const [length, unit] = /** @type {const} */ ([[86400, "d"], [3600, "h"], [60, "m"]]).find(([length]) => seconds >= 2 * length) ?? [1, "s"];
  return `${Math.floor(seconds / length)}${unit}`;
}
