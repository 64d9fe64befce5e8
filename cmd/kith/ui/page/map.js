// The map: namespaces, in them workloads, and lines between who talks.

import { Component } from "./vendor/preact.js";
import { useLayoutEffect, useRef, useState } from "./vendor/hooks.js";
import { html } from "./parts.js";
import { auditOf, nameOf, targets, verdictOf } from "./model.js";
import { along, arrange, curve, nearest, ranks } from "./layout.js";

// mostLines is up to how many lines each is drawn. Of more, only the denied ones are, and the others as one between two namespaces.
const mostLines = 120;

let arranged = { key: "", rank: new Map() };

// move is the workload in a direction, for the arrow keys.
export const move = (from, dx, dy) => nearest(arranged.at.items, from, dx, dy);

// places keeps everything where it is as long as the same workloads are there: a map that moves cannot be read.
function places(model, { width, height }) {
  const groups = new Map();
  for (const item of model.items.values()) {
    if (!groups.has(item.group)) groups.set(item.group, []);
    groups.get(item.group).push(item);
  }
  const key = `${width} ${height} ${[...model.items.keys()].sort()}`;
  if (key !== arranged.key) {
    const names = [...groups.keys()], known = arranged.lines && names.every((n) => arranged.rank.has(n));
    const lines = [...model.edges.values()].map((e) => [e.from.split("|")[0], e.to.split("|")[0]]);
    const rank = known ? arranged.rank : ranks(names, lines);
    const all = names.map((name) => ({ name, items: groups.get(name).sort((a, b) => (a.name < b.name ? -1 : 1)) }));
    arranged = { key, rank, lines: lines.length > 0, at: arrange(all, rank, width, height) };
  }
  return arranged.at;
}

export function ClusterMap({ model, state, act, matches }) {
  const area = useRef(), [size, measure] = useState(null), [near, setNear] = useState(null);
  useLayoutEffect(() => {
    const look = () => measure({ width: area.current.clientWidth, height: area.current.clientHeight });
    const watch = new ResizeObserver(look);
    watch.observe(area.current);
    look();
    return () => watch.disconnect();
  }, []);
  if (!size) return html`<div class="area" ref=${area}></div>`;
  const at = places(model, size), connections = model.connections(matches);
  const focus = state.picked || near, edges = visible(connections, focus);
  const touched = new Set(focus || state.filter ? edges.flatMap((e) => [e.from, e.to]) : []), denied = new Map();
  for (const c of connections) {
    if (c.record.verdict === "denied") for (const key of [c.edge.from, c.edge.to]) denied.set(key, (denied.get(key) || 0) + 1);
  }
  const first = at.items.has(focus) ? focus : at.items.keys().next().value;
  return html`<div class="area ${at.dense ? "dense" : ""} ${focus || state.filter ? "focused" : ""}" ref=${area}
      onMouseOver=${(e) => setNear(e.target.closest("[data-item]")?.dataset.item)} onFocusIn=${(e) => setNear(e.target.dataset.item)} onMouseLeave=${() => setNear(null)} onFocusOut=${() => setNear(null)}>
    <div class="ground" style=${{ width: `${at.width}px`, height: `${at.height}px` }}>
      ${at.groups.map((g) => html`<div key=${g.name} class="group ${g.name.includes(" ") ? "other" : ""}" style=${box(g)}></div>`)}
      <${Lines} at=${at} edges=${edges} all=${connections} focus=${focus} act=${act} />
      ${at.groups.map((g) => html`<h2 key=${`name of ${g.name}`} style=${{ left: `${g.x}px`, top: `${g.y}px`, maxWidth: `${g.w}px` }}>${g.name}</h2>`)}
      ${[...at.items].map(([key, place]) => {
        const item = model.items.get(key);
        return html`<${Item} key=${key} item=${item} at=${place} pods=${item.pods.length} denied=${denied.get(key) || 0}
          picked=${state.picked === key} near=${touched.has(key) || key === focus} tab=${key === first} act=${act} />`;
      })}
    </div>
    ${!model.items.size && html`<p class="empty">Loading the cluster …</p>`}</div>
    <${Legend} model=${model} />`;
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
    e.last = Math.max(e.last, c.record.at);
    edges.set(e.id, e);
  }
  const all = [...edges.values()];
  return focus || all.length <= mostLines ? all : all.filter((e) => verdictOf(e.c) !== "allowed").slice(-mostLines);
}

const path = (p) => `M${p[0].map(Math.round)}C${p.slice(1).map((q) => q.map(Math.round).join(" "))}`;

function Lines({ at, edges, all, focus, act }) {
  const now = Date.now(), drawn = edges.filter((e) => at.items.has(e.from) && at.items.has(e.to));
  return html`<svg class="lines" width=${at.width} height=${at.height} aria-hidden="true">
    <defs>${["allowed", "denied", "audited", "between"].map((v) => html`<marker id=${v} key=${v} class=${v} viewBox="0 0 8 8" refX="7" refY="4" markerWidth="7" markerHeight="7" markerUnits="userSpaceOnUse" orient="auto"><path d="M0 0 8 4 0 8z" /></marker>`)}</defs>
    ${!focus && edges.length < all.length && between(at, all, edges).map((b) => html`<path key=${b.id} class="between" d=${b.d} marker-end="url(#between)" />`)}
    ${drawn.map((e) => {
      const points = curve(at.items.get(e.from), at.items.get(e.to)), d = path(points), { name } = e.c, verdict = verdictOf(e.c);
      const record = verdict === "audited" ? auditOf(e.c) : e.c.record;
      const mark = along(points, record.end === "egress" ? 0.07 : 0.93);
      return html`<g key=${e.id} class="line ${verdict} ${now - e.last < 3000 ? "fresh" : ""}"><path d=${d} marker-end="url(#${verdict})" />
        ${verdict === "denied" && html`<path class="mark" d="M${mark[0] - 4} ${mark[1] - 4}l8 8m0-8l-8 8" />`}
        <path class="touch" d=${d} onClick=${() => act.why(targets(record))}><title>${`${nameOf(record.source)} → ${nameOf(record.destination)} ${name}: ${verdict === "audited" ? "allowed, but denied in audit mode" : verdict}. Why?`}</title></path></g>`;
    })}</svg>`;
}

// between are lines from namespace to namespace, for what is not drawn one by one.
function between(at, all, edges) {
  const groups = new Map(at.groups.map((g) => [g.name, g])), out = new Map(), drawn = new Set(edges.map((e) => e.id));
  for (const { edge } of all) {
    const [from, to] = [edge.from, edge.to].map((key) => key.split("|")[0]), id = `${from}>${to}`;
    if (drawn.has(edge.id) || from === to || out.has(id) || !groups.has(from) || !groups.has(to)) continue;
    out.set(id, { id, d: path(curve(groups.get(from), groups.get(to))) });
  }
  return [...out.values()];
}

// Item is drawn again only if something of it has changed: there may be many.
class Item extends Component {
  shouldComponentUpdate(next) {
    return Object.keys(next).some((k) => next[k] !== this.props[k]);
  }
  render({ item, at, pods, denied, picked, near, tab, act }) {
    const words = [item.kind, item.name, "in", item.group, pods ? `, ${pods} ${pods === 1 ? "pod" : "pods"}` : "", denied ? `, ${denied} denied` : ""].filter(Boolean).join(" ").replaceAll(" ,", ",");
    return html`<button class="item ${denied ? "denied" : ""} ${near ? "near" : ""}" style=${box(at)} data-item=${item.key} aria-label=${words} title=${words} aria-pressed=${picked}
      tabindex=${tab ? 0 : -1} onClick=${() => act.pick(item.key)}><span>${item.name}</span>${denied > 0 ? html`<b>✗${denied}</b>` : pods > 1 && html`<small>${pods}</small>`}</button>`;
  }
}

function Legend({ model }) {
  return html`<p class="legend"><span class="allowed">━▶ allowed</span><span class="denied">╍✗ denied (✗ marks the denying side)</span>${[...model.edges.values()].some((e) => [...e.ports.values()].some((p) => verdictOf(p) === "audited")) && html`<span class="audited">┅▶ allowed, but a policy in audit mode would deny it</span>`}${model.lost > 0 && html`<span>${model.lost} records are missing</span>`}
    ${model.said && Date.now() - model.said.at < 60_000 && html`<span>${model.said.says}</span>`}</p>`;
}
