// Combines the server's connections with the inventory's pods into the boxes and lines of the map.

import { isFoldable } from "./folding.js";

/**
 * @typedef {import("./types.js").Pod} Pod
 * @typedef {{key: string, group: string, kind: string, name: string, isWorkload: boolean, pods: Pod[]}} Item A box on the map.
 * @typedef {import("./types.js").Connection & {edge: {id: string, from: string, to: string}}} Line
 */

/**
 * Returns the running workloads of the namespace and the ends of its connections as boxes. Connections that the filter
 * or the time range hides keep their boxes, so that the map does not move by itself.
 * @param {import("./types.js").View} view
 * @param {import("./types.js").Inventory} inventory
 * @returns {{items: Map<string, Item>, placed: Line[], drawn: Line[], foldable: number}} placed includes the hidden lines
 */
export function graphOf({ connections, scope }, { pods, noLiveFlows }) {
  const lines = connections.map((c) => ({ ...c, edge: { id: `${c.from} ${c.to}`, from: c.from, to: c.to } }));
  const placed = lines.filter((c) => scope.unfolded || !isFoldable(c));
  const keys = new Set(placed.flatMap((c) => [c.from, c.to]));
  /** @type {Map<string, Pod[]>} */
  const podsByKey = new Map();
  for (const pod of pods) {
    // The history groups some pods differently, such as those of a CronJob.
    const liveKey = `${pod.namespace}|${pod.workload ?? `Pod/${pod.name}`}`;
    const storedKey = pod.historyWorkload ? `${pod.namespace}|${pod.historyWorkload}` : liveKey;
    for (const key of new Set([liveKey, storedKey])) podsByKey.set(key, [...(podsByKey.get(key) ?? []), pod]);
    const isInScope = !scope.namespace || pod.namespace === scope.namespace;
    if (isInScope && !keys.has(storedKey)) keys.add(noLiveFlows ? storedKey : liveKey);
  }
  const items = new Map([...keys].map((key) => [key, itemOf(key, podsByKey.get(key) ?? [])]));
  return { items, placed, drawn: placed.filter((c) => c.isShown), foldable: lines.filter((c) => c.isShown && isFoldable(c)).length };
}

/**
 * @param {string} key
 * @param {Pod[]} pods
 * @returns {Item}
 */
function itemOf(key, pods) {
  const [group, rest] = key.split("|"), isWorkload = !group.includes(" ");
  const [kind, name] = isWorkload ? rest.split("/") : ["", rest];
  return { key, group, kind, name, isWorkload, pods };
}
