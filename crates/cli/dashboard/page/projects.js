// @ts-check
// The projects of `balsa deploy`, and their releases.

import { app, cached } from "./api.js";
import { listing } from "./listing.js";
import { age, buttons, element, lines, link, muted, progress, section, state, table } from "./view.js";

/** @typedef {import("./api.js").Item} Item */

const KEPT_MS = 6000;

/** @param {string} namespace @param {string} project @param {"list" | "history"} command */
const read = (namespace, project, command) => cached(`${namespace}/${project}/${command}`, KEPT_MS, async () => JSON.parse(await app(namespace, project, command)));

/** @param {{namespace: string, search: string}} filter */
export async function projects({ namespace, search }) {
  /** @type {Item[]} */
  const all = (await read("", "", "list")).projects;
  const shown = all.filter((one) => [one.namespace, ""].includes(namespace) && `${one.namespace}/${one.project}`.includes(search.toLowerCase()));
  return [section("Projects", table(shown, {
    Name: (one) => link(`${one.namespace}/${one.project}`, "projects", one.namespace, one.project),
    Environment: (one) => one.environment ?? "",
    Release: (one) => one.release ?? "",
    Ready: (one) => progress(one.ready, one.services),
    URLs: (one) => lines(one.urls),
  }))];
}

/** @param {string} namespace @param {string} name */
export async function project(namespace, name) {
  const filter = { namespace, project: name };
  const [{ releases }, ...services] = await Promise.all([read(namespace, name, "history"), ...["deployments", "daemonsets", "jobs", "cronjobs"].map((resource) => listing(resource, filter, true))]);
  /** @param {Item} release @param {boolean} keepsVariables */
  const rollBack = ({ number, time }, keepsVariables) => ({
    question: `Roll ${namespace}/${name} back to release ${number} of ${time}, with ${keepsVariables ? "today's variables" : "the variables that it had then"}? This makes a new release.`,
    isSlow: true,
    run: () => app(namespace, name, { rollback: { release: number, keepsVariables } }),
  });
  /** @param {Item} one */
  function offer(one) {
    if (one.cannotBeRestored) return muted(`Cannot be restored, because ${one.cannotBeRestored}`);
    return one.state === "superseded" && one.change !== "down" ? buttons({ "Roll back": rollBack(one, false), "Keep variables": rollBack(one, true) }) : "";
  }
  const shown = table(/** @type {Item[]} */ ([...releases]).sort((a, b) => b.number - a.number), {
    Release: (one) => one.number,
    State: (one) => state(one.state === "current" ? "good" : one.state === "superseded" ? "muted" : "warn", one.state),
    Change: (one) => one.change, Commit: (one) => one.commit, User: (one) => one.user, Age: (one) => age(one.time),
    "": offer,
  }, { key: (one) => String(one.number) });
  return [element("h1", {}, muted("Project "), `${namespace}/${name}`), ...services.flat(), section("Releases", shown)];
}
