// The views that are lists.

import { html, ago, clock, More, Name, Sign } from "./parts.js";
import { auditInWords, shortOf } from "./model.js";
import { NoRecords } from "./notices.js";

const mostRows = 300;

// Flows are the records as they come, the newest first.
export function Flows({ view, hasLiveFlows, state, act }) {
  const { records, recordsCut } = state.paused || view, terms = state.filter.split(" "), onlyDenied = terms.includes("denied");
  return html`<p class="tools"><button aria-pressed=${!!state.paused} aria-keyshortcuts="p" onClick=${act.hold}>${state.paused ? "Resume" : "Pause"}</button>
      <button aria-pressed=${onlyDenied} onClick=${() => act.filter(onlyDenied ? terms.filter((t) => t !== "denied").join(" ") : `denied ${state.filter}`)}>Only denied</button></p>
    ${!records.length && !recordsCut && html`<${NoRecords} view=${view} hasLiveFlows=${hasLiveFlows} what="flows" />`}
    <table class="list records" hidden=${!records.length}><thead><tr><th class="time">Time</th><th>From</th><th>To</th><th class="port">Port</th><th class="outcome">Verdict</th><th class="number">Count</th></tr></thead>
    <tbody>${records.map((r) => (!r.verdict ? html`<tr class="note"><td class="unbroken">${clock(Date.parse(r.time))}</td><td colspan="5">${r.reason}</td></tr>`
      : html`<tr key=${r.time + r.end + r.client}><td class="unbroken">${clock(Date.parse(r.time))}</td><td><${Name} of=${r.client} /></td>
        <td data-label="→"><${Name} of=${r.server} />${r.service && html`<small>via Service <${Name} of=${r.service} /></small>`}</td><td class="unbroken">${r.port}</td>
        <td><button class="link" title="Why?" onClick=${() => act.why(r.question)}><${Sign} of=${r.verdict} /> ${r.verdict} at ${r.end}</button> <${Name} of=${r.reason || ""} />${r.firstSeen && html`<small>in the history since ${clock(Date.parse(r.firstSeen))}</small>`}${r.audit && html`<small>${auditInWords(r)}</small>`}</td><td class="number" data-label="×">${r.count > 1 && r.count}</td></tr>`))}</tbody></table>
    ${recordsCut && html`<p class="empty cut">This list is complete only after ${clock(Date.parse(recordsCut))}. The map and Denied also have the older connections.</p>`}`;
}

const never = (at) => !at || at.startsWith("0001");
const since = (at) => (never(at) ? "never" : ago(Date.parse(at)));

export function Mesh({ state, act }) {
  if (!state.mesh) return html`<p class="empty" role="status">Querying the agents …</p>`;
  if (state.mesh.unavailable) return html`<p class="empty" role="status">The state of the mesh is unknown: ${state.mesh.unavailable}</p>`;
  const { nodes, trouble, problems = (trouble || []).map((detail) => ({ detail })) } = state.mesh, reports = nodes.filter((n) => n.report);
  return html`${problems.length ? html`<ul class="plain trouble">${problems.map((p) => html`<${Problem} ...${p} />`)}</ul>` : html`<p class="fine"><${Sign} of="passes" /> All agents are ready and report no problems.</p>`}
    <table class="list"><thead><tr><th>Node</th><th>Device</th><th>MTU</th><th>Key generation</th><th>Last rotation</th><th>Next rotation</th><th>Pods</th><th>Policies</th><th>Version</th></tr></thead>
    <tbody>${nodes.map(({ node, report: r, error }) => html`<tr key=${node}><th scope="row"><${Sign} of=${r?.ready ? "passes" : r ? "stops" : "unclear"} /> ${node}</th>
      ${r ? html`<td>${r.device.name} (${r.device.kind})</td><td data-label="MTU">${r.device.mtu}</td><td data-label="Key generation">${r.keys.generation}${r.keys.settled < r.keys.generation && `, settled ${r.keys.settled}`}</td>
        <td data-label="Last rotation">${never(r.keys.rotated) ? "unknown" : since(r.keys.rotated)}</td><td data-label="Next rotation">${never(r.keys.next) ? "manual" : r.keys.next.slice(0, 10)}</td><td data-label="Pods">${r.attachments}</td><td data-label="Policies">${r.policies}</td><td>${r.version}</td>` : html`<td colspan="8">${error}</td>`}</tr>`)}</tbody></table>
    <h2>Node-to-node connectivity</h2><p class="muted">Round-trip time, active lane (0 or 1), and any relaying hub, packet loss or reduced path MTU.</p>
    ${reports.some((n) => n.report.summary) ? html`<${Summaries} reports=${reports} paths=${state.paths} act=${act} />` : html`<div class="wide"><table class="matrix"><thead><tr><th>from \\ to</th>${nodes.map((n) => html`<th key=${n.node} scope="col">${n.node}</th>`)}</tr></thead>
    <tbody>${reports.map(({ node, report }) => html`<tr key=${node}><th scope="row">${node}</th>${nodes.map((to) => html`<${Way} key=${to.node} report=${report} to=${to.node} />`)}</tr>`)}</tbody></table></div>`}`;
}

/**
 * @typedef {{tunnels: number, handshakes: number, unhealthy: number, degraded: number}} Summary
 * @typedef {{node: string, summary?: Summary, members?: {node: string}[], peers?: {node: string}[]}} Report
 * @typedef {{name: string, report?: Report, error?: string}} NodePaths
 */

/**
 * Replaces the matrix in a large cluster: one row of counts per node, and one node's paths on request.
 * @param {{reports: {node: string, report: Report}[], paths: ?NodePaths, act: {paths: (name: string) => void}}} props
 */
function Summaries({ reports, paths, act }) {
  return html`<table class="list summaries"><thead><tr><th>Node</th><th>Handshakes / tunnels</th><th>Unhealthy paths</th><th>Degraded paths</th><th><span class="hidden">More</span></th></tr></thead>
    <tbody>${reports.map(({ node, report: { summary: s } }) => html`<tr key=${node}><th scope="row">${node}</th><td data-label="Handshakes">${s.handshakes}/${s.tunnels}</td>
      <td data-label="Unhealthy">${s.unhealthy ? `✗ ${s.unhealthy}` : 0}</td><td data-label="Degraded">${s.degraded ? `▲ ${s.degraded}` : 0}</td>
      <td><button aria-expanded=${paths?.name === node} onClick=${() => act.paths(node)}>${paths?.name === node ? "Hide paths" : "Show paths"}</button></td></tr>
      ${paths?.name === node && html`<tr key="/paths"><td colspan="5"><${Paths} ...${paths} /></td></tr>`}`)}</tbody></table>`;
}

/**
 * Lists the paths from one node to all others.
 * @param {NodePaths} props
 */
function Paths({ name, report, error }) {
  if (error) return html`<p class="error" role="alert">${error}</p>`;
  if (!report) return html`<p class="muted" role="status">Querying the agent …</p>`;
  const others = new Set([...(report.members || []), ...(report.peers || [])].map((p) => p.node).filter((node) => node !== name));
  return html`<table class="matrix"><thead><tr><th>To</th><th>From ${name}</th></tr></thead>
    <tbody>${[...others].sort().map((to) => html`<tr key=${to}><th scope="row">${to}</th><${Way} report=${report} to=${to} /></tr>`)}</tbody></table>`;
}

function Problem({ severity, code, object, detail, effect, remedy, nodes = [] }) {
  const seen = nodes.length > 12 ? `${nodes.length} nodes` : nodes.join(", ");
  return html`<li>${code && html`<b class=${severity === "error" ? "bad" : ""}>${severity} ${code}: </b>`}${object && `${object}: `}${detail}
    <small>${[seen && `Seen on ${seen}.`, effect, remedy].filter(Boolean).join(" ")}</small></li>`;
}

// Way is how a node reaches another.
function Way({ report, to }) {
  if (report.node === to) return html`<td class="self">·</td>`;
  const way = report.ways?.find((w) => w.node === to), peer = report.peers?.find((p) => p.node === to);
  if (!peer) return html`<td class="bad">✗ no tunnel</td>`;
  const title = `lane ${peer.lane}, handshake ${since(peer.lastHandshake)}, preshared key ${peer.presharedKey || "unknown"}, MTU ${way?.mtu || "not known yet"}`;
  if (way?.silentSince) return html`<td class="bad" title=${title}>✗ last response ${since(way.silentSince)}</td>`;
  const ms = way?.roundTripNanoseconds / 1e6, odd = [way?.loss > 0 && `▲ loss ${Math.round(100 * way.loss)}%`, way?.mtu > 0 && way.mtu < report.device.mtu && !peer.via && `▲ MTU ${way.mtu}`].filter(Boolean);
  return html`<td class=${odd.length ? "odd" : "good"} title=${title}>${ms ? `${ms < 10 ? ms.toFixed(1) : Math.round(ms)} ms` : "no response yet"}<small>lane ${peer.lane}</small>${peer.via && html`<small>via ${peer.via}</small>`}${odd.map((o) => html`<small>${o}</small>`)}</td>`;
}

export function Policies({ model, view, hasLiveFlows, state, act }) {
  const hidden = new Set(view.hiddenPolicies), { namespace } = state.scope;
  const all = model.policies.filter((p) => !hidden.has(p.name) && (!namespace || !p.name.includes("/") || p.name.startsWith(`${namespace}/`)));
  const unchecked = model.unchecked.length > 0 && html`<details class="note unchecked" open=${!model.policies.length}><summary>Policies that you may not read are not shown, and can also allow or deny traffic.</summary>
    <ul>${model.unchecked.map((text) => html`<li>Not read: ${text}</li>`)}</ul></details>`;
  const chosen = model.policies.find((p) => p.name === state.policy);
  if (!model.policies.length) return html`${unchecked}<p class="empty">${unchecked ? "There are no policies that you may read." : "The cluster has no policies, so all traffic is allowed."}</p>`;
  return html`${unchecked}<div class="two"><ul class="plain policies">${all.map((p) => html`<li key=${p.name}><button class="row" aria-pressed=${p === chosen} onClick=${() => act.policy(p.name)}>
      <span>${p.name}<small>${p.tier}${p.audit && ", in audit mode"}, ${p.subjects.length} ${p.subjects.length === 1 ? "pod" : "pods"}</small></span></button></li>`)}
      ${!all.length && html`<li class="empty">No policy matches the namespace and filter.</li>`}</ul>
    ${chosen ? html`<article><h2>${chosen.name}</h2><p class="muted">${chosen.tier}${chosen.audit && ", in audit mode (not enforced)"}</p>
      <${Rules} title="Ingress rules" rules=${chosen.ingress} tier=${chosen.tier} /><${Rules} title="Egress rules" rules=${chosen.egress} tier=${chosen.tier} />
      <h3>Recorded denials</h3><${Denials} name=${chosen.name} view=${view} hasLiveFlows=${hasLiveFlows} act=${act} />
      <h3>Selects ${chosen.subjects.length} ${chosen.subjects.length === 1 ? "pod" : "pods"}</h3><ul class="names">${chosen.subjects.slice(0, mostRows).map((s) => html`<li key=${s}>${s}</li>`)}</ul><${More} of=${chosen.subjects} shown=${mostRows} /></article>`
    : html`<p class="empty">Select a policy to see its rules, its pods and its denials.</p>`}</div>`;
}

function Rules({ title, rules, tier }) {
  if (!rules) return null;
  return html`<h3>${title}</h3>${rules.length > 0 && html`<ol class="rules" start="0">${rules.map((r, i) => html`<li key=${i}>${r}</li>`)}</ol>`}
    <p class="muted">${tier === "NetworkPolicy" ? "Other traffic is denied unless another policy allows it." : "Other traffic is evaluated by the next policies."}</p>`;
}

// Denials is what a policy has denied, equal ones as one.
function Denials({ name, view, hasLiveFlows, act }) {
  if (!hasLiveFlows) return html`<p class="note">Unknown: the history does not record which policy denied a connection, and you may not query the agents.</p>`;
  if (view.policy !== name) return html`<p class="muted" role="status">Reading the records …</p>`;
  const all = view.policyDenials.toReversed();
  if (!all.length) return html`<${NoRecords} view=${view} hasLiveFlows=${hasLiveFlows} what="denials" />`;
  return html`<ul class="plain">${all.slice(0, mostRows).map(({ id, denial: r }) => html`<li key=${id}><button class="row" title="Why?" onClick=${() => act.why(r.question)}>
      <${Sign} of="denied" /><span>${id.split("\t", 2).map(shortOf).join(" → ")} ${r.port}<small>${r.count} times, last at ${clock(Date.parse(r.time))}</small></span></button></li>`)}</ul><${More} of=${all} shown=${mostRows} />`;
}

// Try says what policies would do, before anybody applies them.
export function Try({ model, state, act }) {
  const { result, error, manifests = state.manifests } = state.rehearsal || {}, outdated = (result || error) && manifests !== state.manifests, go = () => act.rehearse(state.manifests);
  return html`<div class="two even"><div><h2><label for="manifests">Policy manifests (YAML or JSON)</label></h2>
      <textarea id="manifests" spellcheck="false" value=${state.manifests} onInput=${(e) => act.write(e.target.value)} onKeyDown=${(e) => e.key === "Enter" && e.ctrlKey && go()}></textarea>
      <p class="tools"><button disabled=${!state.manifests.trim()} aria-keyshortcuts="Control+Enter" onClick=${go}>Evaluate</button><span class="muted">Nothing is applied.${model.defaultNamespace && ` The default namespace is ${model.defaultNamespace}.`}</span></p></div>
    <div class=${outdated ? "outdated" : ""}>${outdated && html`<p class="note" role="alert">This result is out of date, because the text has changed. Evaluate it again.</p>`}
      ${error && html`<p class="error" role="alert">${error}</p>`}
      ${!result && !error && html`<p class="muted" role="status">${state.rehearsal ? "Reading the recorded flows …" : "Enter policies to see their effect on the recorded flows."}</p>`}
      ${result && html`<p class="verdict" role="status">${result.says}</p>${result.parts.map((p) => {
        const lines = html`<ul class="plain">${p.lines.map((l, i) => html`<li key=${i} class="line-of-text"><${Sign} of=${l.verdict} /><span>${l.says}${l.below?.map((b) => html`<small>${b}</small>`)}</span></li>`)}</ul>`;
        return p.collapsed ? html`<details key=${p.title}><summary>${p.title} (${p.lines.length})</summary>${lines}</details>` : html`<section key=${p.title}><h3>${p.title}</h3>${lines}</section>`;
      })}
        ${result.notes?.map((n) => html`<p class="note">${n}</p>`)}`}</div></div>`;
}
