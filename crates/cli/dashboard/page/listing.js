// @ts-check
// A sortable, paged table of one kind.

import { FORBIDDEN, rows } from "./api.js";
import { kindOf, ownLink } from "./kinds.js";
import { age, describe, element, muted, option, parameters, section, state, table } from "./view.js";

/** @typedef {import("./kinds.js").Columns} Columns */

const PAGE = 50;
const SORTABLE = ["Name", "Status", "Age", "Node", "Restarts"];

/** The cells of one row, by column. One that fails says so, and leaves the others. @param {Columns} columns @param {import("./api.js").Row} row */
export async function cells(columns, row) {
  /** @param {[string, Columns[string]]} column */
  async function cell([name, show]) {
    try {
      return /** @type {const} */ ([name, await show(row.object, row)]);
    } catch (error) {
      return /** @type {const} */ ([name, element("span", { class: "warn", title: describe(error) }, "Unknown")]);
    }
  }
  return Object.fromEntries(await Promise.all(Object.entries(columns).map(cell)));
}

/** @param {string} resource @param {Record<string, string>} filter @returns {Promise<Element[]>} */
export async function listing(resource, filter, isOptional = false) {
  const [{ title, columns: own }, chosen] = [kindOf(resource), parameters()];
  const [sortKey, reverseKey, offsetKey] = ["sort", "reverse", "offset"].map((name) => `${resource}.${name}`);
  const sort = chosen.get(sortKey) ?? (resource === "events" ? "Age" : "Name");
  const [isReversed, offset] = [chosen.get(reverseKey) === "true", Number(chosen.get(offsetKey))];
  let page;
  try {
    page = await rows(resource, { ...filter, sort, reverse: String(isReversed), offset: String(offset), limit: String(PAGE) });
  } catch (error) {
    if (error instanceof Error && error.cause === FORBIDDEN) {
      const where = filter.namespace ? `in the namespace ${filter.namespace}` : "in the whole cluster. Enter a namespace above";
      return isOptional ? [] : [section(title, muted(`Your credentials may not list these ${where}.`))];
    }
    if (!isOptional) throw error;
    // Without this notice, a failed read would look like an empty list.
    return [section(title, state("warn", `Could not be read: ${describe(error)}`))];
  }
  if (offset > 0 && offset >= page.total) {
    // A search or a deletion has shortened the list.
    chosen.set(offsetKey, "0");
    history.replaceState(null, "", `${location.hash.split("?")[0]}?${chosen}`);
    return listing(resource, filter, isOptional);
  }
  if (isOptional && page.total === 0) return [];
  const { "": actions, ...others } = own;
  /** @type {Columns} */
  const columns = resource === "events" ? own : { Name: (item) => ownLink(resource, item), ...others, Age: (item) => age(item.metadata.creationTimestamp), ...(actions && { "": actions }) };
  const shown = await Promise.all(page.rows.map(async (row) => ({ key: row.object.metadata.uid, cells: await cells(columns, row) })));
  /** @param {string} name */
  function heading(name) {
    if (!SORTABLE.includes(name) || (name === "Node" && resource !== "pods")) return name;
    const mark = name !== sort ? "" : isReversed ? " \u25b4" : " \u25be";
    return option(name + mark, { [sortKey]: name, [reverseKey]: String(name === sort && !isReversed), [offsetKey]: "0" });
  }
  const pager = element("div", { class: "choices pager" },
    offset > 0 ? option("Previous", { [offsetKey]: String(Math.max(0, offset - PAGE)) }) : "",
    muted(`${Math.min(offset + 1, page.total)} to ${Math.min(offset + PAGE, page.total)} of ${page.total}`),
    offset + PAGE < page.total ? option("Next", { [offsetKey]: String(offset + PAGE) }) : "");
  const readers = Object.fromEntries(Object.keys(columns).map((name) => [name, (/** @type {(typeof shown)[number]} */ row) => row.cells[name]]));
  return [section(title, table(shown, readers, { heading, key: (row) => row.key }), page.total > PAGE || offset > 0 ? pager : "")];
}
