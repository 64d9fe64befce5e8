// The bar with the namespace picker and the time range, which also states what the shown data covers.

import { html, dateTime } from "./parts.js";

/**
 * @typedef {import("./scope.js").Scope} Scope
 * @typedef {{from?: string, until?: string, node?: string, cause: string}} Gap An ongoing gap has no until.
 * @typedef {{unavailable?: string, since: string, until: string, precisionSeconds: number, gaps?: Gap[]}} History
 */

/** @type {[number, string][]} */
export const timeRanges = [[0, "All records"], [300, "Last 5 minutes"], [3600, "Last hour"], [86400, "Last 24 hours"], [604800, "Last 7 days"]];

/**
 * @param {{scope: Scope, namespaces: string[], history: ?History, hasLiveFlows: boolean, select: (change: Partial<Scope>) => void}} props
 *   history is null while it is loading, and if no namespace is selected.
 * @returns {object}
 */
export function ScopeBar({ scope, namespaces, history, hasLiveFlows, select }) {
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
    <div class="coverage"><${Coverage} scope=${scope} history=${history} hasLiveFlows=${hasLiveFlows} /></div></div>`;
}

/**
 * States the period that the data covers, and lists the gaps within the time range.
 * @param {{scope: Scope, history: ?History, hasLiveFlows: boolean}} props
 * @returns {object}
 */
function Coverage({ scope, history, hasLiveFlows }) {
  if (!scope.namespace) return html`<p>Only the agents' recent records. Select a namespace to add its history.</p>`;
  if (!history) return html`<p role="status">Reading the history …</p>`;
  if (history.unavailable) {
    return hasLiveFlows ? html`<p>Only the agents' recent records: ${history.unavailable}</p>` : html`<p class="note" role="alert">Traffic is unknown: ${history.unavailable}</p>`;
  }
  const since = Date.parse(history.since), until = Date.parse(history.until);
  const rangeStart = scope.rangeSeconds ? Date.now() - 1000 * scope.rangeSeconds : 0;
  const gaps = (history.gaps ?? []).filter((gap) => !gap.until || Date.parse(gap.until) >= rangeStart);
  const period = until > since ? `History covers ${dateTime(since)} to ${dateTime(until)}` : `History started at ${dateTime(since)} and may still be incomplete`;
  return html`<p>${period}${hasLiveFlows && ", plus live records"}. A connection may have recurred up to ${history.precisionSeconds / 3600} h after its recorded time.</p>
    ${gaps.length > 0 && html`<details class="note"><summary>${gaps.length} ${gaps.length === 1 ? "gap" : "gaps"}${gaps.some((gap) => !gap.until) && ", ongoing"}: connections may be missing</summary>
      <ul>${gaps.map((gap) => html`<li>${dateTime(gap.from ? Date.parse(gap.from) : since)} to ${gap.until ? dateTime(Date.parse(gap.until)) : "now"}${gap.node && ` on ${gap.node}`}: ${gap.cause}</li>`)}</ul></details>`}`;
}
