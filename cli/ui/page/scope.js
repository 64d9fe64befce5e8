// Restricts the page's data to a namespace and a time range, and combines live records with that namespace's history.

import { isFoldable } from "./folding.js";

/**
 * @typedef {{namespace?: string}} Party
 * @typedef {{at: number, source?: Party, destination?: Party, precisionSeconds?: number, verdict?: string, audit?: {verdict: string}}} FlowRecord
 *   A record without a source is a message. A history entry's last connection may be precisionSeconds later than at.
 * @typedef {{name: string, portName: string, edge: {id: string, from: string, to: string}, record: FlowRecord, audits: Record<string, FlowRecord | undefined>}} Connection
 *   audits has the latest record of each direction, if that record has an audit verdict.
 *   portName is name without the IP family.
 * @typedef {{key: string, group: string, pods: object[]}} Item A box on the map.
 * @typedef {(record: FlowRecord) => boolean} Filter
 * @typedef {{items: Map<string, Item>, records: FlowRecord[], connections: (matches: Filter) => Connection[]}} Model
 * @typedef {{namespace: string, rangeSeconds: number, selectedAt: number, unfolded?: boolean}} Scope
 *   An empty namespace and a range of 0 select everything. selectedAt is when the user last changed the scope.
 *   With unfolded, the map also shows DNS and monitoring.
 */

/** ScopedView has the same queries as a Model. Live records take precedence over history entries. */
export class ScopedView {
  #scope;
  #models;

  /**
   * @param {Scope} scope
   * @param {Model} live
   * @param {?Model} history the history of scope.namespace, if it has one
   */
  constructor(scope, live, history) {
    this.#scope = scope;
    this.#models = history ? [history, live] : [live];
  }

  /**
   * Reports whether a record is in the namespace, and may be in the time range that ends at now.
   * @param {FlowRecord} record
   * @param {number} now
   * @returns {boolean}
   */
  includes(record, now = Date.now()) {
    const { namespace, rangeSeconds } = this.#scope;
    if (rangeSeconds && record.at + 1000 * (record.precisionSeconds ?? 0) < now - 1000 * rangeSeconds) return false;
    return !namespace || !record.source || record.source.namespace === namespace || record.destination?.namespace === namespace;
  }

  /**
   * Returns one connection for each client, server, port and IP family that is in the scope and matches.
   * @param {Filter} matches
   * @param {number} now
   * @returns {Connection[]}
   */
  connections(matches, now = Date.now()) {
    const lists = this.#models.map((model) => model.connections((record) => this.includes(record, now)));
    // A history entry has no IP family, so a live connection of either family replaces it.
    const distinct = lists.reduce((older, newer) => {
      const replaced = new Set(newer.map((c) => `${c.edge.id} ${c.portName}`));
      return [...older.filter((c) => !replaced.has(`${c.edge.id} ${c.portName}`)), ...newer];
    });
    return distinct.filter((c) => matches(c.record));
  }

  /**
   * Returns the connections that the map draws.
   * @param {Connection[]} connections
   * @returns {Connection[]}
   */
  withoutFolded(connections) {
    return this.#scope.unfolded ? connections : connections.filter((c) => !isFoldable(c));
  }

  /**
   * Returns the boxes of the map: the running workloads of the namespace, and the endpoints of its connections. A box
   * stays when its connections age out of the range, so that the map does not move by itself.
   * @returns {{items: Map<string, Item>, connections: Connection[]}} the boxes, and the connections that they are for
   */
  graph() {
    const { namespace, selectedAt } = this.#scope, connections = this.withoutFolded(this.connections(() => true, selectedAt));
    const connected = new Set(connections.flatMap((c) => [c.edge.from, c.edge.to]));
    /** @type {Map<string, Item>} */
    const items = new Map();
    this.#models.forEach((model, i) => {
      for (const item of model.items.values()) {
        // The history groups some pods differently, such as those of a CronJob, so only one model supplies idle workloads.
        const isRunning = i === 0 && item.pods.length > 0 && (!namespace || item.group === namespace);
        if (!items.has(item.key) && (isRunning || connected.has(item.key))) items.set(item.key, item);
      }
    });
    return { items, connections };
  }

  /**
   * Returns the records of all sources, oldest first, without applying the scope.
   * @returns {FlowRecord[]}
   */
  records() {
    const all = this.#models.flatMap((model) => model.records);
    return this.#models.length === 1 ? all : all.sort((a, b) => a.at - b.at);
  }
}
