// @ts-check
// Plots of up to seven days of usage.

import { cached, json } from "./api.js";
import { describe, element, muted, option, parameters, section, state } from "./view.js";

/** @typedef {import("./api.js").Item} Item */

const HOURS = new Map([["1h", 1], ["24h", 24], ["7d", 168]]);
const KEPT_MS = 30_000;
const MIB = 2 ** 20;
/** The field, the divisor and the unit of each plot. @type {Record<string, [string, number, string]>} */
const MEASURES = { CPU: ["cpuMilli", 1, "m"], Memory: ["memoryBytes", MIB, " MiB"], Disk: ["diskBytes", MIB, " MiB"] };

/** A time without a measurement is a gap. @param {string} title @param {Item[]} points @param {number} stepMs @param {string} span */
function plot(title, points, stepMs, span) {
  const [field, divisor, unit] = MEASURES[title];
  const spanMs = (HOURS.get(span) ?? 1) * 3_600_000;
  const peak = Math.max(0, ...points.map((point) => point[field]));
  const x = (/** @type {number} */ time) => Math.min(100, Math.max(0, 100 - (100 * (Date.now() - time)) / spanMs)).toFixed(1);
  /** @type {string[][]} */
  const runs = [];
  let end = 0;
  for (const point of points) {
    const start = Date.parse(point.time);
    const y = (98 - (94 * point[field]) / (peak || 1)).toFixed(1);
    if (start > end) runs.push([]);
    end = start + stepMs;
    runs.at(-1)?.push(`${x(start)},${y}`, `${x(end)},${y}`);
  }
  const label = `${title}, peak ${Math.ceil(peak / divisor)}${unit}`;
  const drawing = element("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", role: "img", "aria-label": label }, ...runs.map((run) => element("polyline", { points: run.join(" ") })));
  return element("div", {}, label, drawing, element("div", { class: "axis" }, muted(`${span} ago`), muted("now")));
}

/** For a workload, a claim or a node. @param {Item} item */
export async function usageHistory({ kind, metadata }) {
  const chosen = parameters().get("span") ?? "";
  const span = HOURS.has(chosen) ? chosen : "24h";
  const path = `/history/?${new URLSearchParams({ namespace: metadata.namespace ?? "", kind, name: metadata.name, since: span })}`;
  const choices = element("div", { class: "choices" }, ...[...HOURS.keys()].map((one) => option(one, { span: one }, one === span)));
  const show = (/** @type {Item} */ { series, stepSeconds, uncheckedNodes }) => {
    const titles = kind === "PersistentVolumeClaim" ? ["Disk"] : Object.keys(MEASURES);
    const plots = series.length ? element("div", { class: "plots" }, ...titles.map((title) => plot(title, series[0].points, stepSeconds * 1000, span))) : muted("No data");
    const missing = Object.keys(uncheckedNodes).join(", ");
    return [plots, missing ? state("warn", `Without the history on ${missing}`) : ""];
  };
  return section("History", choices, ...(await cached(path, KEPT_MS, () => json(path)).then(show, (error) => [state("warn", `Could not be read: ${describe(error)}`)])));
}
