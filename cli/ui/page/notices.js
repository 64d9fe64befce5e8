// What every view says about the data that it lacks.

import { html, clock } from "./parts.js";

/** @typedef {import("./types.js").View} View */

/** maxNamedNodes is the number of nodes that a notice names before the user opens it. */
const maxNamedNodes = 8;

/** @type {(names: (string | undefined)[]) => string} */
const abbreviate = (names) => names.slice(0, maxNamedNodes).join(", ") + (names.length > maxNamedNodes ? ` and ${names.length - maxNamedNodes} more` : "");

/**
 * Returns the state of the data in one or two words. Only "live" means that nothing is missing.
 * @param {?View} view null if kith ui has not answered
 * @param {boolean} hasLiveFlows
 * @returns {string}
 */
export function liveness(view, hasLiveFlows) {
  if (!view || view.sources.apiServerOutage) return "not connected";
  if (!hasLiveFlows) return "history only";
  if (view.sources.isLoading) return "loading";
  return view.sources.silentNodes ? "incomplete" : "live";
}

/**
 * Explains an empty list. It claims that nothing matches only if all sources have been read.
 * @param {{view: View, hasLiveFlows: boolean, what: string}} props
 * @returns {object}
 */
export function NoRecords({ view, hasLiveFlows, what }) {
  const { apiServerOutage, silentNodes, isLoading } = view.sources;
  let text = `No recorded ${what} match the namespace, time range and filter.`;
  if (apiServerOutage || silentNodes || view.historyError || view.connectionsCut) text = `The available records have no matching ${what}, but some records are missing.`;
  else if (isLoading || !view.history || view.isFilterPending) text = "Reading the records …";
  else if (!hasLiveFlows && view.history.unavailable) text = "Unknown, because there is no history to show, and you may not query the agents.";
  return html`<p class="empty" role="status">${text}</p>`;
}

/**
 * Names the sources that do not answer. During an outage of the API server, its notice replaces the errors that it causes.
 * @param {{view: ?View, serverError: string, inventoryError: string}} props serverError is set if kith ui does not answer
 * @returns {object}
 */
export function Notices({ view, serverError, inventoryError }) {
  if (serverError) return html`<div class="notices"><p class="error" role="alert">${serverError} The page shows old data.</p></div>`;
  const { apiServerOutage: outage, silentNodes = [], pendingNodes = [] } = view?.sources ?? {};
  /** @type {(failure: import("./types.js").Outage) => string} */
  const describe = ({ since, cause }) => `since ${clock(Date.parse(since))}: ${cause}`;
  return html`<div class="notices">
    ${outage && html`<p class="error outage" role="alert">Cannot read from the API server ${describe(outage)}. The page may show old data.</p>`}
    ${!outage && inventoryError && html`<p class="error" role="alert">Pods and policies may be out of date: ${inventoryError}</p>`}
    ${!outage && view?.historyError && html`<p class="error" role="alert">The traffic history is missing or out of date: ${view.historyError}</p>`}
    ${silentNodes.length > 0 && html`<details class="note silent"><summary role="alert">No records from ${abbreviate(silentNodes.map((n) => n.node))}: connections may be missing</summary>
      <ul>${silentNodes.map((n) => html`<li key=${n.node}>${n.node}, ${describe(n)}</li>`)}</ul></details>`}
    ${!outage && pendingNodes.length > 0 && html`<p class="muted" role="status">Reading the records of ${abbreviate(pendingNodes)} …</p>`}</div>`;
}
