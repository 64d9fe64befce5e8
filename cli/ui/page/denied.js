// The view Denied: one row for each port of each pair of workloads.

import { useRef, useState } from "./vendor/hooks.js";
import { html, ago, clock, Name, Sign } from "./parts.js";
import { afterColon, shortOf } from "./model.js";
import { NoRecords } from "./notices.js";

/**
 * @typedef {import("./types.js").Connection} Connection
 * @typedef {import("./types.js").FlowRecord} FlowRecord
 * @typedef {{connection: Connection, record: FlowRecord}} Row
 * @typedef {{name: string, title: string, recordOf: (c: Connection) => FlowRecord | undefined}} Section
 * @typedef {{why: (question: object) => void, suggest: (workload: string | undefined, end: string) => void}} Actions
 */

/** maxRows is the number of rows in each section until the user asks for all. */
const maxRows = 300;

/** @type {(c: Connection) => boolean} */
export const isDenied = (c) => c.isShown && c.record.verdict === "denied";

/** @type {Section[]} */
const sections = [
  { name: "current", title: "", recordOf: (c) => (isDenied(c) ? c.denial : undefined) },
  { name: "audited", title: "Verdicts that policies in audit mode would change", recordOf: (c) => c.audit },
  { name: "earlier", title: "Denied earlier, and allowed since", recordOf: (c) => (isDenied(c) ? undefined : c.denial) },
];

/**
 * Returns a section's rows, the most recently used first.
 * @param {Connection[]} connections
 * @param {Section} section
 * @returns {Row[]}
 */
function rowsOf(connections, { recordOf }) {
  return connections.flatMap((connection) => {
    const record = recordOf(connection);
    return record ? [{ connection, record }] : [];
  }).sort((a, b) => Date.parse(b.record.time) - Date.parse(a.record.time));
}

/**
 * @param {{view: import("./types.js").View, hasLiveFlows: boolean, act: Actions}} props
 * @returns {object}
 */
export function Denied({ view, hasLiveFlows, act }) {
  const [showsAll, setShowsAll] = useState(false), [isPointedAt, setPointedAt] = useState(false);
  const current = sections.map((section) => rowsOf(view.connections, section)), held = useRef({ rows: current, selection: "" });
  // While the pointer is on the rows, none is added or removed unless the user selects others.
  const isHeld = isPointedAt && held.current.selection === view.selection && held.current.rows.flat().length > 0;
  if (!isHeld) held.current = { rows: current, selection: view.selection };
  /** @type {Row[][]} */
  const lists = held.current.rows;
  /** @type {(all: Row[][]) => string} */
  const ids = (all) => all.map((rows) => rows.map((row) => row.connection.id).sort().join()).join(";");
  const hasChanged = lists !== current && ids(lists) !== ids(current);
  if (!lists.flat().length) return html`<${NoRecords} view=${view} hasLiveFlows=${hasLiveFlows} what="denials" />`;
  /** @type {(event: PointerEvent) => void} */
  const hold = (event) => setPointedAt(event.pointerType !== "touch" && !!(/** @type {Element} */ (event.target).closest("table")));
  return html`<div onPointerMove=${hold} onPointerLeave=${() => setPointedAt(false)}>
    <p class="note held" role="status">${hasChanged && "The list has changed. Move the pointer away to update it."}</p>
    ${sections.map((section, i) => lists[i].length > 0 && html`<${Table} key=${section.name} section=${section} rows=${lists[i]} current=${current[i]}
      limit=${showsAll ? Infinity : maxRows} showAll=${() => setShowsAll(true)} act=${act} />`)}</div>`;
}

/**
 * Lists the most recently used rows. It orders them by their first record, so that a repeat moves nothing.
 * @param {{section: Section, rows: Row[], current: Row[], limit: number, showAll: () => void, act: Actions}} props
 *   rows may be held, and current then has their latest times and counts.
 * @returns {object}
 */
function Table({ section, rows, current, limit, showAll, act }) {
  const latest = new Map(current.map((row) => [row.connection.id, row.record])), isAudit = section.name === "audited";
  const shown = rows.slice(0, limit).sort(({ connection: a }, { connection: b }) => Date.parse(b.firstSeen) - Date.parse(a.firstSeen) || a.id.localeCompare(b.id));
  return html`${section.title && html`<h2>${section.title}</h2>`}
    <table class="list denials ${section.name}"><thead><tr><th class="action"><span class="hidden">Action</span></th><th class="time">Last seen</th><th>From</th><th>To</th><th class="port">Port</th>
      <th class="number" title="All recorded attempts, regardless of the time range">${!isAudit && "Total"}</th><th class="outcome">${isAudit ? "Would be" : "Denied"}</th></tr></thead>
    <tbody>${shown.map(({ connection: c, record: r }) => {
      const { time, count } = latest.get(c.id) ?? r, [client, server] = c.id.split("\t");
      return html`<tr key=${c.id}><td>${isAudit ? r.audit === "denied" && html`<button title="Generate least-privilege policies for ${r.subject} from the recorded flows" onClick=${() => act.suggest(r.subject, r.end)}>Suggest</button>`
        : html`<button title="Explain and suggest a policy" onClick=${() => act.why(r.question)}>Explain</button>`}</td>
        <td class="unbroken">${ago(Date.parse(time))}</td><${Peer} box=${client} name=${r.client} /><${Peer} box=${server} name=${r.server} label="→" service=${r.service} />
        <td class="unbroken">${r.port}</td><td class="number" data-label="×">${!isAudit && count}</td>
        <td>${isAudit ? html`<${Sign} of=${r.audit === "denied" ? "audited" : "allowed"} /> ${r.audit} at ${r.end}${afterColon(r.auditReason)}`
          : html`<${Sign} of="denied" /> at ${r.end}${afterColon(r.reason)}`}</td></tr>`;
    })}</tbody></table>
    ${rows.length > limit && html`<p class="empty cut">This list begins after ${clock(Date.parse(rows[limit].record.time))}. <button onClick=${showAll}>Show all ${rows.length} rows</button></p>`}`;
}

/**
 * Shows a workload or host, and below it the pod or IP of the record.
 * @param {{box: string, name: string, label?: string, service?: string}} props
 * @returns {object}
 */
function Peer({ box, name, label, service }) {
  return html`<td data-label=${label}><${Name} of=${shortOf(box)} />${name !== shortOf(box) && html`<small><${Name} of=${name} /></small>`}
    ${service && html`<small>via Service <${Name} of=${service} /></small>`}</td>`;
}
