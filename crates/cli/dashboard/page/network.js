// @ts-check
// The paths of the encrypted network, which each worker reports itself.

import { json, rows } from "./api.js";
import { link, muted, section, state, table } from "./view.js";

/** @typedef {import("./api.js").Item} Item */

const NODES_MAX = 20;
const PATHS_MAX = 500;
/** @type {Map<string, "good" | "warn" | "bad">} */
const TONES = new Map([["direct", "good"], ["relayed", "warn"], ["unreachable", "bad"]]);

/** @param {string} from @returns {Promise<Item[]>} */
async function pathsOf(from) {
  /** @type {Item} */
  const status = await json(`/cluster/api/v1/nodes/${encodeURIComponent(from)}/proxy/network/check`).catch((error) => ({ error: error.message }));
  if (!Array.isArray(status.peers)) return [{ from, path: "unknown", via: status.error }];
  return status.peers.map((peer) => ({ ...peer, from }));
}

/** @param {string} search */
export async function network(search) {
  const settings = await json("/cluster/api/v1/namespaces/kube-system/configmaps/balsa-network");
  if (settings.data?.encryption?.trim() !== "wireguard") return [section("Paths", muted("Encryption is off. Run: balsa network encryption on"))];
  const nodes = await rows("nodes", { search, limit: String(NODES_MAX) });
  const paths = (await Promise.all(nodes.rows.map(({ object }) => pathsOf(object.metadata.name)))).flat();
  paths.sort((a, b) => Number(a.path === "direct") - Number(b.path === "direct"));
  const isPartial = nodes.total > NODES_MAX || paths.length > PATHS_MAX;
  return [section("Paths", table(paths.slice(0, PATHS_MAX), {
    From: (one) => link(one.from, "nodes", one.from),
    To: (one) => String(one.name ?? ""),
    Path: (one) => state(TONES.get(one.path) ?? "muted", String(one.path)),
    Via: (one) => String(one.via ?? ""),
    "Round trip": (one) => (one.roundTripMicroseconds == null ? "" : `${(one.roundTripMicroseconds / 1000).toFixed(1)} ms`),
    "Last handshake": (one) => (one.handshakeAgeSeconds == null ? "" : `${one.handshakeAgeSeconds} s ago`),
  }), isPartial ? muted("Some paths are not shown. Search for a node, or run: balsa network status") : "")];
}
