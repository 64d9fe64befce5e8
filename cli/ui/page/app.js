// The page: one state, drawn at most four times a second while records come.

import { render } from "./vendor/preact.js";
import { html, Why, Connection } from "./parts.js";
import { Model, filter, historyModel } from "./model.js";
import { ScopedView } from "./scope.js";
import { ScopeBar, timeRanges } from "./scope_bar.js";
import { ClusterMap, move } from "./map.js";
import { Denied, Flows, Mesh, Policies, Try } from "./lists.js";

const tabs = [["map", "Map"], ["denied", "Denied"], ["flows", "Flows"], ["mesh", "Mesh"], ["policies", "Policies"], ["try", "Dry run"]];
const model = new Model();
const state = { tab: tabs.some(([id]) => id === location.hash.slice(1)) ? location.hash.slice(1) : "map", filter: "", connected: false, paused: null, mesh: null, manifests: "", error: "" };
state.scope = { namespace: "", rangeSeconds: 0, selectedAt: Date.now() };
let lastInventory = null;
const scopedView = () => new ScopedView(state.scope, model, state.history?.model);

// set changes the state, and draws it at once: it follows what the person does.
export function set(change) {
  Object.assign(state, change);
  draw();
}

let waiting;
function soon() {
  waiting ||= setTimeout(() => requestAnimationFrame(draw), 250);
}

function draw() {
  clearTimeout(waiting);
  waiting = null;
  render(html`<${Page} />`, document.querySelector("#page"));
}

// ask gets a list from this machine's kith. An error is what it says.
async function ask(path, parameters = {}, body) {
  const answer = await fetch(`${path}?${new URLSearchParams(parameters)}`, body === undefined ? {} : { method: "POST", body }).catch(() => null);
  if (!answer) throw new Error("Cannot reach kith ui. Start it again.");
  if (!answer.ok) throw new Error((await answer.text()).trim());
  return answer.json();
}

async function load(path, take) {
  try {
    take(await ask(path));
    state.error = "";
  } catch (e) {
    state.error = e.message;
  }
  soon();
}

const inventory = () => load("inventory", (all) => {
  const isFirst = !lastInventory;
  model.inventory((lastInventory = all));
  if (isFirst) start(all);
});

async function mesh() {
  state.mesh = await ask("mesh").catch((e) => ({ unavailable: e.message }));
  soon();
}

async function loadHistory() {
  const { namespace } = state.scope;
  if (!namespace) return;
  const history = await ask("history", { namespace }).catch((e) => ({ unavailable: e.message }));
  if (namespace !== state.scope.namespace) return;
  set({ history: { ...history, model: history.unavailable ? null : historyModel(history, lastInventory) } });
}

// start selects the scope in the URL, or else the server's default, and subscribes to live records.
function start({ namespace = "" }) {
  const query = new URLSearchParams(location.search), [rangeSeconds] = timeRanges.find(([s]) => s === Number(query.get("range"))) || [0];
  act.scope({ namespace: (model.noLiveFlows ? query.get("namespace") || null : query.get("namespace")) ?? namespace, rangeSeconds });
  if (!model.noLiveFlows) listen();
}

function listen() {
  const events = new EventSource("events");
  events.onmessage = ({ data }) => {
    state.connected = true;
    model.take(JSON.parse(data) || []);
    soon();
  };
  events.onerror = () => set({ connected: false });
}

// act is all that a person can ask for.
const act = {
  tab(tab) {
    history.replaceState(null, "", `#${tab}`);
    set({ tab });
    if (tab === "mesh") mesh();
    if (tab === "policies") inventory();
  },
  filter: (text) => set({ filter: text }),
  scope(change) {
    const scope = { ...state.scope, ...change, selectedAt: Date.now() }, sameNamespace = scope.namespace === state.scope.namespace;
    history.replaceState(null, "", `?${new URLSearchParams({ namespace: scope.namespace, range: scope.rangeSeconds })}${location.hash}`);
    set(sameNamespace ? { scope } : { scope, history: null, picked: null, paused: null });
    if (!sameNamespace) loadHistory();
  },
  pick(key) {
    set({ picked: state.picked === key ? null : key, why: null });
    document.querySelector(".item[aria-pressed=true]")?.scrollIntoView({ block: "nearest", inline: "center" }); // not below the details
  },
  close: () => set(state.why ? { why: null } : { picked: null }), // from a way back to the workload that led there
  hold: () => set({ paused: state.paused ? null : scopedView().records() }),
  async why(question) {
    const mine = { question };
    if (question.untraceable) mine.error = "This history entry does not identify one client, server and port, so it cannot be traced.";
    set({ why: mine });
    if (mine.error) return;
    try {
      mine.way = await ask("why", question);
    } catch (e) {
      mine.error = e.message;
    }
    soon();
  },
  async policy(name) {
    const mine = { name };
    act.tab("policies");
    set({ policy: mine });
    try {
      mine.denials = await ask("denied", { policy: name });
    } catch (e) {
      mine.error = e.message;
    }
    soon();
  },
  /**
   * Loads one node's paths, or hides them if they are shown.
   * @param {string} name
   * @returns {Promise<void>}
   */
  async paths(name) {
    if (state.paths?.name === name) return set({ paths: null });
    const mine = { name };
    set({ paths: mine });
    try {
      Object.assign(mine, await ask("node", { name }));
    } catch (e) {
      mine.error = e.message;
    }
    soon();
  },
  // rehearse asks what policies would do, of which nothing is applied.
  async rehearse(manifests) {
    const mine = {};
    act.tab("try");
    set({ manifests, rehearsal: mine, why: null, picked: null });
    try {
      mine.result = await ask("rehearse", {}, manifests);
    } catch (e) {
      mine.error = e.message;
    }
    soon();
  },
  // suggest asks for the least policies of a workload, and what they would do.
  async suggest(workload, end) {
    act.tab("try");
    set({ manifests: "", rehearsal: {}, why: null, picked: null });
    try {
      await act.rehearse(await ask("suggest", { workload, end }));
    } catch (e) {
      set({ rehearsal: { error: e.message } });
    }
  },
  write: (manifests) => set({ manifests }),
  theme() {
    const root = document.documentElement;
    const dark = getComputedStyle(root).colorScheme === "dark" || (!root.dataset.theme && matchMedia("(prefers-color-scheme: dark)").matches);
    root.dataset.theme = dark ? "light" : "dark";
  },
};

function keys(e) {
  const typing = e.target.matches?.("input, textarea, select");
  if (e.ctrlKey || e.metaKey || e.altKey) return;
  if (e.key === "Escape") {
    if (state.why || state.picked) act.close();
    else act.filter("");
    if (typing) e.target.blur();
    return;
  }
  if (typing) return;
  const arrow = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] }[e.key];
  const name = e.target.dataset?.item;
  if (arrow && name) {
    const next = move(name, ...arrow);
    if (next) document.querySelector(`[data-item="${CSS.escape(next)}"]`).focus();
    e.preventDefault();
  } else if (offered()[e.key - 1]) act.tab(tabs[e.key - 1][0]);
  else if (e.key === "/") {
    document.querySelector("#filter").focus();
    e.preventDefault();
  } else if (e.key === "t") act.theme();
  else if (e.key === "p") act.hold();
  else if (e.key === "?") document.querySelector("#help").showModal();
}

const offered = () => tabs.filter(([id]) => id !== "try" || model.rehearses);

function Page() {
  const matches = filter(state.filter), view = scopedView(), denied = view.connections((r) => r.verdict === "denied" && matches(r)).reverse();
  const shown = { model, view, state, act, matches, denied };
  const View = { map: ClusterMap, denied: Denied, flows: Flows, mesh: Mesh, policies: Policies, try: Try }[state.tab];
  return html`
    <header>
      <h1><img src="icon.svg" alt="" width="20" height="20" />Kith<small title="kubeconfig context">${model.cluster}</small></h1>
      <nav role="tablist" aria-label="Views">
        ${offered().map(([id, name], i) => html`<button key=${id} role="tab" aria-selected=${state.tab === id} aria-controls="view" aria-keyshortcuts=${i + 1} onClick=${() => act.tab(id)}>
          ${name}${id === "denied" && denied.length > 0 && html`<b class="count">${denied.length}</b>`}</button>`)}
      </nav>
      <input id="filter" type="search" placeholder="Filter: shop  to:db  port:443  -dns" aria-label="Filter connections" aria-keyshortcuts="/" spellcheck="false" autocomplete="off"
        value=${state.filter} onInput=${(e) => act.filter(e.target.value)} />
      ${!model.noLiveFlows && html`<${Traffic} traffic=${model.traffic} />`}
      <span class="live ${state.connected ? "on" : ""}" role="status" title=${model.noLiveFlows}>${state.connected ? "live" : model.noLiveFlows ? "history only" : "not connected"}</span>
      <button class="plain" aria-label="Toggle dark mode" title="Toggle dark mode (t)" onClick=${act.theme}>◐</button>
      <button class="plain" aria-label="Keyboard shortcuts" title="Keyboard shortcuts (?)" onClick=${() => document.querySelector("#help").showModal()}>?</button>
    </header>
    ${lastInventory && !["mesh", "try"].includes(state.tab) && html`<${ScopeBar} scope=${state.scope} namespaces=${lastInventory.namespaces || []} history=${state.history}
      hasLiveFlows=${!model.noLiveFlows} select=${act.scope} />`}
    ${state.error && html`<p class="error" role="alert">${state.error}</p>`}
    <main id="view" role="tabpanel" aria-label=${tabs.find(([id]) => id === state.tab)[1]} class=${state.tab}><${View} ...${shown} /></main>
    ${(state.why || state.picked) && html`<aside aria-label="Details"><button class="plain close" aria-label="Close" title="Close (Esc)" onClick=${act.close}>✕</button>
      ${state.why ? html`<${Why} ...${state.why} rehearse=${model.rehearses && act.rehearse} />` : html`<${Details} ...${shown} item=${view.graph().items.get(state.picked)} />`}</aside>`}
    <${Help} />`;
}

// Traffic is what happened in the last minutes, in a strip.
function Traffic({ traffic }) {
  const most = Math.max(1, ...traffic.map((b) => b.allowed + b.denied)), sum = (what) => traffic.reduce((n, b) => n + b[what], 0);
  const newest = traffic.at(-1)?.at || 0, height = (n) => (n && Math.max(2, (20 * n) / most)) || 0;
  const words = `${sum("allowed")} allowed and ${sum("denied")} denied in the last five minutes`;
  return html`<svg class="traffic" role="img" aria-label=${words} width="180" height="22"><title>${words}</title>
    ${traffic.map((b) => {
      const x = 177 - (3 * (newest - b.at)) / 5000, d = height(b.denied), a = height(b.allowed);
      return x >= 0 && html`<g key=${b.at}><rect class="allowed" x=${x} y=${22 - d - a} width="2" height=${a} /><rect class="denied" x=${x} y=${22 - d} width="2" height=${d} /></g>`;
    })}</svg>`;
}

// Details are those of a workload: its pods, who talks to it, and which policies hold for it.
function Details({ model, view, act, item, matches }) {
  if (!item) return html`<p>This workload no longer exists.</p>`;
  const all = view.connections(matches).reverse();
  const names = new Set(item.pods.map((p) => `${p.namespace}/${p.name}`));
  const policies = model.policies.filter((p) => !p.audit && p.subjects.some((s) => names.has(s)));
  const side = (title, some) => some.length > 0 && html`<h3>${title}</h3><ul class="plain">${some.slice(0, 100).map((c) => html`<${Connection} key=${c.edge.id + c.name} c=${c} act=${act} />`)}</ul>`;
  return html`
    <h2>${item.name}</h2>
    <p class="muted">${item.kind && `${item.kind} in `}${item.group}</p>
    ${side("Outgoing connections", all.filter((c) => c.edge.from === item.key))}
    ${side("Incoming connections", all.filter((c) => c.edge.to === item.key))}
    ${item.pods.length > 0 && html`<h3>Pods</h3><table><tbody>${item.pods.map((p) => html`<tr key=${p.name}>
      <td>${p.ready ? html`<span class="good" title="ready">✓</span>` : html`<span class="bad" title="not ready">✗</span>`}</td>
      <td>${p.name}<small>${p.trouble || p.address}</small></td><td>${p.node}</td></tr>`)}</tbody></table>`}
    ${item.pod && !item.pods.length && html`<p class="muted">${model.unchecked.length ? "It has no pods, or you may not list them." : "It has no pods now."}</p>`}
    ${item.pods.length > 0 && html`<h3>Policies that select it</h3>
      ${policies.length ? html`<ul class="plain">${policies.map((p) => html`<li key=${p.name}><button class="link" onClick=${() => act.policy(p.name)}>${p.name}</button></li>`)}</ul>` : html`<p>${model.unchecked.length ? "None that you may read." : "None. Its ingress and egress are not restricted."}</p>`}`}`;
}

function Help() {
  const keys = [["1, 2, 3 …", "switch view"], ["/", "filter"], ["← ↑ → ↓", "move between workloads on the map"], ["Enter", "open the selection"], ["Esc", "close, then clear the filter"], ["p", "pause or resume the flow list"], ["t", "toggle dark mode"]];
  return html`<dialog id="help" aria-label="Keyboard shortcuts"><h2>Keyboard shortcuts</h2><dl>${keys.map(([key, does]) => html`<dt>${key}</dt><dd>${does}</dd>`)}</dl>
    <h2>Filter</h2><p>A connection must match every word: a namespace, pod, workload, address, policy, <code>allowed</code> or <code>denied</code>.
    <code>from:</code>, <code>to:</code>, <code>port:</code>, <code>policy:</code> and <code>node:</code> match a single field, and a leading <code>-</code> excludes matches.</p>
    <form method="dialog"><button>Close</button></form></dialog>`;
}

addEventListener("keydown", keys);
draw();
await inventory();
if (state.tab === "mesh") mesh();
setInterval(() => {
  if (document.hidden) return;
  if (state.tab === "mesh") mesh();
  soon(); // ages grow
}, 10_000);
setInterval(async () => {
  if (document.hidden) return;
  if (model.unknown || model.noLiveFlows || !lastInventory) await inventory();
  loadHistory();
}, 30_000);
