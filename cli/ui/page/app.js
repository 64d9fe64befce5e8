// The page: one state, drawn after each action and each response of the server.

import { render } from "./vendor/preact.js";
import { html, Why, Connection, More } from "./parts.js";
import { graphOf } from "./graph.js";
import { Notices, liveness } from "./notices.js";
import { Poller } from "./poller.js";
import { ScopeBar, timeRanges } from "./scope_bar.js";
import { ClusterMap, move } from "./map.js";
import { Denied, isDenied } from "./denied.js";
import { Flows, Mesh, Policies, Try } from "./lists.js";

const tabs = [["map", "Map"], ["denied", "Denied"], ["flows", "Flows"], ["mesh", "Mesh"], ["policies", "Policies"], ["try", "Dry run"]];
const state = { tab: tabs.some(([id]) => id === location.hash.slice(1)) ? location.hash.slice(1) : "map", filter: "", view: null, hasLoaded: false, paused: null, policy: "", mesh: null, manifests: "", serverError: "", inventoryError: "" };
state.scope = { namespace: "", rangeSeconds: 0, selectedAt: Date.now() };
let model = { pods: [], policies: [], unchecked: [] }; // the inventory
const selection = () => JSON.stringify([state.scope, state.filter]);

// set changes the state, and draws it at once: it follows what the person does.
export function set(change) {
  Object.assign(state, change);
  draw();
}

function draw() {
  render(html`<${Page} />`, document.querySelector("#page"));
}

// ask gets a list from this machine's kith. An error is what it says.
async function ask(path, parameters = {}, body) {
  const answer = await fetch(`${path}?${new URLSearchParams(parameters)}`, body === undefined ? {} : { method: "POST", body }).catch(() => null);
  if (!answer) throw new Error("Cannot reach kith ui. Start it again, and open its new URL.");
  if (!answer.ok) throw new Error((await answer.text()).trim());
  return answer.json();
}

// The server says during an outage what the page lacks, so the view is polled even if the inventory cannot be read.
const views = new Poller(() => 1000, async () => {
  const { scope, filter, policy } = state, hasScope = model.isLoaded, asked = selection();
  const late = setTimeout(() => set({ serverError: "kith ui has not answered for ten seconds." }), 10_000);
  const view = await ask("view", { namespace: scope.namespace, range: scope.rangeSeconds, selectedAgo: Math.ceil((Date.now() - scope.selectedAt) / 1000), filter, policy })
    .catch((e) => set({ serverError: e.message }));
  clearTimeout(late);
  if (!view) return;
  if (state.view?.sources.apiServerOutage && !view.sources.apiServerOutage) {
    Object.assign(state, { inventoryError: "", mesh: null });
    inventories.now();
    meshes.now();
  }
  Object.assign(view, { scope, hasScope, policy, selection: asked });
  const paused = state.paused && (state.paused.selection === asked && !state.paused.isFilterPending ? state.paused : view);
  set({ view, paused, serverError: "", hasLoaded: state.hasLoaded || hasScope && !view.sources.isLoading });
});

const showsInventory = () => state.picked || state.tab === "policies" || state.inventoryError;

const inventories = new Poller(() => (showsInventory() ? 3000 : 30_000), async () => {
  try {
    const isFirst = !model.isLoaded;
    model = { unchecked: [], ...(await ask("inventory")), isLoaded: true };
    if (isFirst) start(model);
    set({ inventoryError: "" });
  } catch (e) {
    set({ inventoryError: e.message });
  }
});

const meshes = new Poller(() => 10_000, async () => {
  if (state.tab === "mesh") set({ mesh: await ask("mesh").catch((e) => ({ unavailable: e.message })) });
});

// start selects the scope in the URL, or else the server's default.
function start({ namespace = "" }) {
  const query = new URLSearchParams(location.search), [rangeSeconds] = timeRanges.find(([s]) => s === Number(query.get("range"))) || [0];
  act.scope({ namespace: (model.noLiveFlows ? query.get("namespace") || null : query.get("namespace")) ?? namespace, rangeSeconds });
}

// act is all that a person can ask for.
const act = {
  tab(tab) {
    history.replaceState(null, "", `#${tab}`);
    set({ tab, mesh: tab === state.tab ? state.mesh : null });
    meshes.now();
    if (tab === "policies") inventories.now();
  },
  filter(text) {
    set({ filter: text });
    views.after(300); // each new filter costs lookups of its names
  },
  scope(change) {
    const scope = { ...state.scope, ...change, selectedAt: Date.now() }, sameNamespace = scope.namespace === state.scope.namespace;
    history.replaceState(null, "", `?${new URLSearchParams({ namespace: scope.namespace, range: scope.rangeSeconds })}${location.hash}`);
    set(sameNamespace ? { scope } : { scope, picked: null, paused: null });
    views.now();
  },
  pick(key) {
    set({ picked: state.picked === key ? null : key, why: null });
    inventories.now();
    document.querySelector(".item[aria-pressed=true]")?.scrollIntoView({ block: "nearest", inline: "center" }); // not below the details
  },
  close: () => set(state.why ? { why: null } : { picked: null }), // from a way back to the workload that led there
  hold: () => set({ paused: state.paused ? null : state.view }),
  async why(question) {
    const mine = { question };
    set({ why: mine });
    try {
      mine.way = await ask("why", { ...question, namespace: state.scope.namespace });
    } catch (e) {
      mine.error = e.message;
    }
    draw();
  },
  policy(name) {
    state.policy = name;
    act.tab("policies");
    views.now();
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
    draw();
  },
  // rehearse asks what policies would do, of which nothing is applied.
  async rehearse(manifests) {
    const mine = { manifests };
    act.tab("try");
    set({ manifests, rehearsal: mine, why: null, picked: null });
    try {
      mine.result = await ask("rehearse", {}, manifests);
    } catch (e) {
      mine.error = e.message;
    }
    draw();
  },
  // suggest asks for the least policies of a workload, and what they would do.
  async suggest(workload, end) {
    const mine = {};
    act.tab("try");
    set({ manifests: "", rehearsal: mine, why: null, picked: null });
    try {
      const manifests = await ask("suggest", { workload, end });
      if (state.rehearsal === mine) await act.rehearse(manifests);
    } catch (e) {
      mine.error = e.message;
      draw();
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
  } else if (tabs[e.key - 1]) act.tab(tabs[e.key - 1][0]);
  else if (e.key === "/") {
    document.querySelector("#filter").focus();
    e.preventDefault();
  } else if (e.key === "t") act.theme();
  else if (e.key === "p") act.hold();
  else if (e.key === "?") document.querySelector("#help").showModal();
}

function Page() {
  const view = state.view?.hasScope && state.view, hasLiveFlows = !model.noLiveFlows, denied = view ? view.connections.filter(isDenied) : [];
  const graph = view && (state.tab === "map" || state.picked) && graphOf(view, model), live = liveness(state.serverError ? null : state.view, hasLiveFlows);
  const shown = { model, view, graph, hasLiveFlows, state, act }, hasScope = !["mesh", "try"].includes(state.tab);
  const filterNotes = view && hasScope && (state.tab === "policies" ? view.policyFilterNotes : view.isFilterPending ? ["Looking up the filter's names …"] : view.filterNotes);
  const View = { map: ClusterMap, denied: Denied, flows: Flows, mesh: Mesh, policies: Policies, try: Try }[state.tab];
  return html`
    <header>
      <h1><img src="icon.svg" alt="" width="20" height="20" />Kith<small title="kubeconfig context">${model.cluster}</small></h1>
      <nav role="tablist" aria-label="Views">
        ${tabs.map(([id, name], i) => html`<button key=${id} role="tab" aria-selected=${state.tab === id} aria-controls="view" aria-keyshortcuts=${i + 1} onClick=${() => act.tab(id)}>
          ${name}${id === "denied" && denied.length > 0 && html`<b class="count">${denied.length}</b>`}</button>`)}
      </nav>
      <input id="filter" type="search" placeholder="Filter: ns:shop  to:deploy/db  -port:53" aria-label="Filter connections" aria-keyshortcuts="/" spellcheck="false" autocomplete="off"
        value=${state.filter} onInput=${(e) => act.filter(e.target.value)} />
      ${hasLiveFlows && view && html`<${Traffic} traffic=${view.chart} />`}
      <span class="live ${live === "live" ? "on" : ""}" role="status" title=${model.noLiveFlows}>${live}</span>
      <button class="plain" aria-label="Toggle dark mode" title="Toggle dark mode (t)" onClick=${act.theme}>◐</button>
      <button class="plain" aria-label="Keyboard shortcuts" title="Keyboard shortcuts (?)" onClick=${() => document.querySelector("#help").showModal()}>?</button>
    </header>
    ${model.isLoaded && hasScope && html`<${ScopeBar} scope=${state.scope} namespaces=${model.namespaces || []} view=${view} hasLiveFlows=${hasLiveFlows} select=${act.scope} />`}
    <${Notices} view=${state.view} serverError=${state.serverError} inventoryError=${state.inventoryError} />
    ${filterNotes && html`<div class="notices filter">${filterNotes.map((text) => html`<p class="note" role="status">${text}</p>`)}</div>`}
    <div class="content"><main id="view" role="tabpanel" aria-label=${tabs.find(([id]) => id === state.tab)[1]} aria-busy=${hasScope && view?.selection !== selection()} class=${state.tab}>
      ${view || !hasScope ? html`<${View} ...${shown} />` : html`<p class="empty" role="status">Loading the cluster …</p>`}</main>
    ${(state.why || state.picked) && html`<aside aria-label="Details"><button class="plain close" aria-label="Close" title="Close (Esc)" onClick=${act.close}>✕</button>
      ${state.why ? html`<${Why} ...${state.why} rehearse=${act.rehearse} />` : html`<${Details} ...${shown} item=${graph.items.get(state.picked)} />`}</aside>`}</div>
    <${Help} />`;
}

// Traffic is what happened in the last minutes, in a strip.
function Traffic({ traffic }) {
  const most = Math.max(1, ...traffic.map((b) => b.allowed + b.denied)), sum = (what) => traffic.reduce((n, b) => n + b[what], 0);
  const height = (n) => (n && Math.max(2, (20 * n) / most)) || 0;
  const words = `${sum("allowed")} allowed and ${sum("denied")} denied in the last five minutes`;
  return html`<svg class="traffic" role="img" aria-label=${words} width="180" height="22"><title>${words}</title>
    ${traffic.map((b, i) => {
      const x = 3 * i, d = height(b.denied), a = height(b.allowed);
      return d + a > 0 && html`<g key=${i}><rect class="allowed" x=${x} y=${22 - d - a} width="2" height=${a} /><rect class="denied" x=${x} y=${22 - d} width="2" height=${d} /></g>`;
    })}</svg>`;
}

// Details are those of a workload: its pods, who talks to it, and which policies hold for it.
function Details({ model, view, act, item }) {
  if (!item) return html`<p>This workload no longer exists.</p>`;
  const all = view.connections.filter((c) => c.isShown).reverse();
  const names = new Set(item.pods.map((p) => `${p.namespace}/${p.name}`));
  const policies = model.policies.filter((p) => p.subjects.some((s) => names.has(s)));
  const side = (title, some) => some.length > 0 && html`<h3>${title}</h3><ul class="plain">${some.slice(0, 100).map((c) => html`<${Connection} key=${c.id} c=${c} act=${act} />`)}</ul><${More} of=${some} shown=${100} />`;
  return html`
    <h2>${item.name}</h2>
    <p class="muted">${item.kind && `${item.kind} in `}${item.group}</p>
    ${side("Outgoing connections", all.filter((c) => c.from === item.key))}
    ${side("Incoming connections", all.filter((c) => c.to === item.key))}
    ${item.pods.length > 0 && html`<h3>Pods</h3><table><tbody>${item.pods.map((p) => html`<tr key=${p.name}>
      <td>${p.ready ? html`<span class="good" title="ready">✓</span>` : html`<span class="bad" title="not ready">✗</span>`}</td>
      <td>${p.name}<small>${p.trouble || p.address}</small></td><td>${p.node}</td></tr>`)}</tbody></table>`}
    ${item.isWorkload && !item.pods.length && html`<p class="muted">${model.unchecked.length ? "It has no pods, or you may not list them." : "It has no pods now."}</p>`}
    ${item.pods.length > 0 && html`<h3>Policies that select it</h3>
      ${policies.length ? html`<ul class="plain">${policies.map((p) => html`<li key=${p.name}><button class="link" onClick=${() => act.policy(p.name)}>${p.name}</button>${p.audit && html` <small>in audit mode (not enforced)</small>`}</li>`)}</ul>` : html`<p>${model.unchecked.length ? "None that you may read." : "None. Its ingress and egress are not restricted."}</p>`}`}`;
}

function Help() {
  const keys = [["1, 2, 3 …", "switch view"], ["/", "filter"], ["← ↑ → ↓", "move between workloads on the map"], ["Enter", "open the selection"], ["Esc", "close, then clear the filter"], ["p", "pause or resume the flow list"], ["t", "toggle dark mode"]];
  return html`<dialog id="help" aria-label="Keyboard shortcuts"><h2>Keyboard shortcuts</h2><dl>${keys.map(([key, does]) => html`<dt>${key}</dt><dd>${does}</dd>`)}</dl>
    <h2>Filter</h2><p>A connection must match every term. A term is a name as in <code>kith flows</code>, such as <code>shop</code>, <code>deploy/web</code>, <code>app=web</code> or <code>10.0.0.0/8</code>, or one of <code>allowed</code>, <code>denied</code> and <code>audit</code>. <code>ns:</code>, <code>from:</code>, <code>to:</code>, <code>pod:</code>, <code>workload:</code>, <code>port:</code>, <code>protocol:</code>, <code>policy:</code> and <code>node:</code> act like its flags. Names may contain <code>*</code>, and a leading <code>-</code> excludes matches.</p>
    <form method="dialog"><button>Close</button></form></dialog>`;
}

addEventListener("keydown", keys);
draw();
inventories.now();
meshes.now();
views.after(2000); // the inventory brings this forward, with the initial scope
