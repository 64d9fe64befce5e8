// The map: namespaces, in them workloads, and lines between who talks.

import { Component } from "./vendor/preact.js";
import { useLayoutEffect, useRef, useState } from "./vendor/hooks.js";
import { html } from "./parts.js";
import { verdictOf } from "./model.js";
import { arrange, nearest, ranks } from "./layout.js";
import { routeLines } from "./route.js";

// mostLines is up to how many lines each is drawn. Of more, only the denied ones are, and the others as one between two namespaces.
const mostLines = 120;

// scrollbarSize is always left free, so that a scrollbar moves no box. CSS's scrollbar-gutter would repaint on every scroll step.
const scrollbarSize = 16;

let arranged = { key: "", rank: new Map() };

// move is the workload in a direction, for the arrow keys.
export const move = (from, dx, dy) => nearest(arranged.at.items, from, dx, dy);

// places keeps everything where it is as long as the same workloads are there: a map that moves cannot be read.
// The first lines of a scope decide the order of the boxes. It is revised only where a new box needs a place.
function places({ items, placed: connections }, scopeKey, { width, height }) {
  const basis = `${scopeKey} ${connections.length > 0}`, key = `${basis} ${width} ${height} ${[...items.keys()].sort()}`;
  if (key === arranged.key) return arranged.at;
  const groups = new Map(), lines = connections.map((c) => [c.edge.from, c.edge.to]), previous = basis === arranged.basis ? arranged.rank : new Map();
  for (const item of items.values()) {
    if (!groups.has(item.group)) groups.set(item.group, []);
    groups.get(item.group).push(item);
  }
  const rank = new Map(), addRanks = (names, pairs) => {
    const from = names.every((n) => previous.has(n)) ? previous : ranks(names, pairs());
    for (const n of names) rank.set(n, from.get(n));
  };
  addRanks([...groups.keys()], () => lines.map((ends) => ends.map(groupOf)));
  const all = [...groups].map(([name, members]) => {
    addRanks(members.map((m) => m.key), () => lines.filter((ends) => ends.every((end) => groupOf(end) === name)));
    return { name, items: members.map((m) => ({ key: m.key, name: m.name, layer: rank.get(m.key) })).sort((a, b) => (a.name < b.name ? -1 : 1)) };
  });
  arranged = { key, basis, rank, at: arrange(all, rank, lines, width, height) };
  return arranged.at;
}

const groupOf = (key) => key.split("|")[0];

// routes returns the routes of lines, which are computed again only if the layout or the set of lines has changed.
function routes(at, kind, lines) {
  const key = lines.map((l) => l.id).sort().join("\n");
  at.routes ||= {};
  if (at.routes[kind]?.key !== key) at.routes[kind] = { key, byID: routeLines(at, lines) };
  return at.routes[kind].byID;
}

export function ClusterMap({ view, graph, state, act }) {
  const area = useRef(), [size, measure] = useState(null), [near, setNear] = useState(null);
  useLayoutEffect(() => {
    const look = () => measure({ width: area.current.offsetWidth - scrollbarSize, height: area.current.offsetHeight - scrollbarSize });
    const watch = new ResizeObserver(look);
    watch.observe(area.current);
    look();
    return () => watch.disconnect();
  }, []);
  if (!size) return html`<div class="area" ref=${area}></div>`;
  const connections = graph.drawn, at = places(graph, `${view.scope.selectedAt} ${!!view.history} ${state.hasLoaded}`, size);
  const focus = state.picked || near, edges = visible(connections, focus);
  const touched = new Set(focus || state.filter ? edges.flatMap((e) => [e.from, e.to]) : []), denied = new Map();
  for (const c of connections) {
    if (c.record.verdict === "denied") for (const key of [c.edge.from, c.edge.to]) denied.set(key, (denied.get(key) || 0) + 1);
  }
  const ports = portsByServer(connections), first = at.items.has(focus) ? focus : at.items.keys().next().value;
  return html`<div class="area ${at.dense ? "dense" : ""} ${focus || state.filter ? "focused" : ""}" ref=${area}
      onMouseOver=${(e) => setNear(e.target.closest("[data-item]")?.dataset.item)} onFocusIn=${(e) => setNear(e.target.dataset.item)} onMouseLeave=${() => setNear(null)} onFocusOut=${() => setNear(null)}>
    <div class="ground" style=${{ width: `${at.width}px`, height: `${at.height}px` }}>
      ${at.groups.map((g) => html`<div key=${g.name} class="group ${g.name.includes(" ") ? "other" : ""}" style=${box(g)}></div>`)}
      <${Lines} at=${at} unfiltered=${graph.placed} edges=${edges} all=${connections} focus=${focus} act=${act} />
      ${at.groups.map((g) => html`<h2 key=${`name of ${g.name}`} style=${{ left: `${g.x}px`, top: `${g.y}px`, maxWidth: `${g.w}px` }}>${g.name}</h2>`)}
      ${[...at.items].map(([key, place]) => {
        const item = graph.items.get(key);
        return html`<${Item} key=${key} item=${item} at=${place} ports=${(!at.dense && ports.get(key)) || ""} pods=${item.pods.length} denied=${denied.get(key) || 0}
          picked=${state.picked === key} near=${touched.has(key) || key === focus} tab=${key === first} act=${act} />`;
      })}
    </div>
    ${!graph.items.size && html`<p class="empty">No pods and no recorded connections.</p>`}</div>
    <${Legend} namespace=${view.scope.namespace} connections=${connections} foldable=${graph.foldable} unfolded=${!!state.scope.unfolded} act=${act} />`;
}

// portsByServer lists the ports on which each box has connections. It omits the protocol TCP.
function portsByServer(connections) {
  const ports = new Map();
  for (const c of connections) ports.set(c.edge.to, (ports.get(c.edge.to) || new Set()).add(c.record.port.replace(/\/IPv6$/, "").replace(/\/TCP$/, "")));
  return new Map([...ports].map(([key, names]) => [key, [...names].sort((a, b) => a.localeCompare(b, "en", { numeric: true })).join(", ")]));
}

const box = ({ x, y, w, h }) => ({ left: `${x}px`, top: `${y}px`, width: `${w}px`, height: `${h}px` });

// weight is what an edge shows of its ports: the worst.
const weight = { allowed: 0, audited: 1, denied: 2 };

// visible are the edges that are drawn: those of what is looked at, or all, or those with something denied.
function visible(connections, focus) {
  const edges = new Map();
  for (const c of connections) {
    if (focus && c.edge.from !== focus && c.edge.to !== focus) continue;
    const e = edges.get(c.edge.id) || { id: c.edge.id, from: c.edge.from, to: c.edge.to, c, last: 0 };
    if (weight[verdictOf(c)] > weight[verdictOf(e.c)]) e.c = c;
    e.last = Math.max(e.last, Date.parse(c.record.time));
    edges.set(e.id, e);
  }
  const all = [...edges.values()];
  return focus || all.length <= mostLines ? all : all.filter((e) => verdictOf(e.c) !== "allowed").slice(-mostLines);
}

function Lines({ at, unfiltered, edges, all, focus, act }) {
  const now = Date.now(), drawn = edges.filter((e) => at.items.has(e.from) && at.items.has(e.to));
  drawn.sort((a, b) => weight[verdictOf(a.c)] - weight[verdictOf(b.c)] || (a.id < b.id ? -1 : 1)); // denials on top
  // Lines that the filter or the focus hides keep their routes, so that the others do not move.
  const every = new Map(unfiltered.map((c) => [c.edge.id, c.edge])), routed = new Map([...(every.size <= mostLines ? every.values() : []), ...drawn].map((e) => [e.id, e]));
  const routeOf = routes(at, "items", [...routed.values()].map((e) => ({ id: e.id, from: at.items.get(e.from), to: at.items.get(e.to) })));
  return html`<svg class="lines" width=${at.width} height=${at.height} aria-hidden="true">
    <defs>${["allowed", "denied", "audited", "between"].map((v) => html`<marker id=${v} key=${v} class=${v} viewBox="0 0 8 8" refX="7" refY="4" markerWidth="7" markerHeight="7" markerUnits="userSpaceOnUse" orient="auto"><path d="M0 0 8 4 0 8z" /></marker>`)}</defs>
    ${!focus && edges.length < all.length && between(at, all, edges).map((b) => html`<path key=${b.id} class="between" data-from=${b.from.name} data-to=${b.to.name} d=${b.d} marker-end="url(#between)" />`)}
    ${drawn.map((e) => {
      const route = routeOf.get(e.id), d = route.path, { record } = e.c, verdict = verdictOf(e.c);
      const mark = record.end === "egress" ? route.nearSource : route.nearDestination;
      return html`<g key=${e.id} class="line ${verdict} ${now - e.last < 3000 ? "fresh" : ""}" data-from=${e.from} data-to=${e.to}><path d=${d} marker-end="url(#${verdict})" />
        ${verdict === "denied" && html`<path class="mark" d="M${mark[0] - 4} ${mark[1] - 4}l8 8m0-8l-8 8" />`}
        <path class="touch" d=${d} onClick=${() => act.why(record.question)}><title>${`${record.client} → ${record.server} ${record.port}: ${verdict === "audited" ? "allowed, but denied in audit mode" : `${verdict} at ${record.end}`}. Why?`}</title></path></g>`;
    })}</svg>`;
}

// between are lines from namespace to namespace, for what is not drawn one by one.
function between(at, all, edges) {
  const groups = new Map(at.groups.map((g) => [g.name, g])), out = new Map(), drawn = new Set(edges.map((e) => e.id));
  for (const { edge } of all) {
    const [from, to] = [edge.from, edge.to].map((key) => key.split("|")[0]), id = `${from}>${to}`;
    if (drawn.has(edge.id) || from === to || out.has(id) || !groups.has(from) || !groups.has(to)) continue;
    out.set(id, { id, from: groups.get(from), to: groups.get(to) });
  }
  const routeOf = routes(at, "groups", [...out.values()]);
  return [...out.values()].map((line) => ({ ...line, d: routeOf.get(line.id).path }));
}

// Item is drawn again only if something of it has changed: there may be many.
class Item extends Component {
  shouldComponentUpdate(next) {
    return Object.keys(next).some((k) => k !== "item" && next[k] !== this.props[k]); // the key determines what is shown of item
  }
  render({ item, at, ports, pods, denied, picked, near, tab, act }) {
    const words = [item.kind, item.name, "in", item.group, pods ? `, ${pods} ${pods === 1 ? "pod" : "pods"}` : "", ports && `, ports ${ports}`, denied ? `, ${denied} denied` : ""].filter(Boolean).join(" ").replaceAll(" ,", ",");
    return html`<button class="item ${denied ? "denied" : ""} ${near ? "near" : ""}" style=${box(at)} data-item=${item.key} aria-label=${words} title=${words} aria-pressed=${picked}
      tabindex=${tab ? 0 : -1} onClick=${() => act.pick(item.key)}><span>${item.name}</span>${denied > 0 ? html`<b>✗${denied}</b>` : pods > 1 && html`<small>(${pods})</small>`}
      ${ports && html`<small class="ports">${ports}</small>`}</button>`;
  }
}

function Legend({ namespace, connections, foldable, unfolded, act }) {
  return html`<p class="legend">${foldable > 0 && html`<label><input id="unfolded" type="checkbox" aria-label="Show DNS and monitoring" checked=${unfolded}
      onChange=${() => act.scope({ unfolded: !unfolded })} /> Show DNS and monitoring (${foldable})</label>`}<span class="allowed">━▶ allowed</span><span class="denied">╍✗ denied (✗ marks the denying side)</span>${connections.some((p) => verdictOf(p) === "audited") && html`<span class="audited">┅▶ allowed, but a policy in audit mode would deny it</span>`}${namespace && connections.some((c) => c.record.firstSeen) && html`<span>The history may lack verdicts of other namespaces.</span>`}
    ${new Set(connections.map((c) => c.edge.id)).size > mostLines && html`<span>Lines are grouped by namespace. Select a workload to see all of its own.</span>`}</p>`;
}
