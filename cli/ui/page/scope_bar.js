// The bar with the namespace picker and the time range, which also states what the shown data covers.

import { html, clock, dateTime } from "./parts.js";

/**
 * @typedef {import("./types.js").Scope} Scope
 * @typedef {import("./types.js").View} View
 */

/** @type {[number, string][]} */
export const timeRanges = [[0, "All records"], [300, "Last 5 minutes"], [3600, "Last hour"], [86400, "Last 24 hours"], [604800, "Last 7 days"]];

/**
 * @param {{scope: Scope, namespaces: string[], view: ?View, hasLiveFlows: boolean, select: (change: Partial<Scope>) => void}} props
 * @returns {object}
 */
export function ScopeBar({ scope, namespaces, view, hasLiveFlows, select }) {
  const options = [...new Set([...namespaces, scope.namespace])].filter(Boolean).sort();
  /** @type {(event: {target: HTMLSelectElement}) => void} */
  const selectNamespace = ({ target }) => select({ namespace: target.value });
  /** @type {(event: {target: HTMLSelectElement}) => void} */
  const selectRange = ({ target }) => select({ rangeSeconds: Number(target.value) });
  return html`<div class="scope">
    <select id="namespace" aria-label="Namespace" value=${scope.namespace} onChange=${selectNamespace}>
      ${hasLiveFlows && html`<option value="">All namespaces</option>`}
      ${options.map((name) => html`<option key=${name} value=${name}>${name}</option>`)}</select>
    <select id="range" aria-label="Time range" value=${scope.rangeSeconds} onChange=${selectRange}>
      ${timeRanges.map(([seconds, label]) => html`<option key=${seconds} value=${seconds}>${label}</option>`)}</select>
    <div class="coverage">${view && html`${hasLiveFlows && html`<${RecordCoverage} view=${view} />`}<${HistoryCoverage} view=${view} hasLiveFlows=${hasLiveFlows} />`}</div></div>`;
}

/**
 * States where the agents' records begin, and what they lack.
 * @param {{view: View}} props
 * @returns {object}
 */
function RecordCoverage({ view: { sources: { completeSince, denialsSince = completeSince, limitations = [] }, connectionsCut, lost } }) {
  /** @type {(time?: string) => string} */
  const at = (time = "") => clock(Date.parse(time));
  return html`${completeSince && html`<p>The agents' records begin at ${at(completeSince)}${at(denialsSince) !== at(completeSince) && `, and their denials at ${at(denialsSince)}`}.</p>`}
    ${connectionsCut && html`<p class="note">There are too many connections, so some up to ${at(connectionsCut)} are omitted. Narrow the selection.</p>`}
    ${lost > 0 && html`<p class="note">The agents have dropped ${lost} records.</p>`}
    ${limitations.map((text) => html`<p class="note">Allowed connections are missing on ${text}.</p>`)}`;
}

/**
 * States the period that the history covers, and lists the gaps within the time range.
 * @param {{view: View, hasLiveFlows: boolean}} props
 * @returns {object}
 */
function HistoryCoverage({ view: { scope, history, historyError }, hasLiveFlows }) {
  if (!history) return html`${!historyError && html`<p role="status">Reading the history …</p>`}`;
  if (history.unavailable) {
    return hasLiveFlows ? html`<p>Nothing older: ${history.unavailable}</p>` : html`<p class="note" role="alert">Traffic is unknown: ${history.unavailable}</p>`;
  }
  const since = Date.parse(history.since), until = Date.parse(history.until);
  const rangeStart = scope.rangeSeconds ? Date.now() - 1000 * scope.rangeSeconds : 0;
  const gaps = (history.gaps ?? []).filter((gap) => !gap.until || Date.parse(gap.until) >= rangeStart);
  const period = until > since ? `History covers ${dateTime(since)} to ${dateTime(until)}` : `History started at ${dateTime(since)} and may still be incomplete`;
  return html`<p>${period}. A connection may have recurred up to ${history.precisionSeconds / 3600} h after its recorded time.</p>
    ${gaps.length > 0 && html`<details class="note"><summary>${gaps.length} ${gaps.length === 1 ? "gap" : "gaps"}${gaps.some((gap) => !gap.until) && ", ongoing"}: connections may be missing</summary>
      <ul>${gaps.map((gap) => html`<li>${dateTime(gap.from ? Date.parse(gap.from) : since)} to ${gap.until ? dateTime(Date.parse(gap.until)) : "now"}${gap.namespace !== scope.namespace && gap.namespace && ` in ${gap.namespace}`}${gap.node && ` on ${gap.node}`}: ${gap.cause}</li>`)}</ul></details>`}`;
}
