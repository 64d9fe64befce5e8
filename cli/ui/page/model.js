// What the page knows of the cluster, made of the inventory and of records as they come. Nothing here touches the page.

const mostRecords = 5000, mostEdges = 5000, mostAddresses = 10, maxDomains = 30;
const strip = { buckets: 60, width: 5000 }; // five minutes

// The groups that are no namespaces, whose names have no space.
export const callers = "external clients", outside = "external servers", nodes = "cluster nodes", controlPlane = "control plane", unidentified = "unidentified peers";

export class Model {
  cluster = "";
  rehearses = false; // kith can say what policies would do
  pods = new Map(); // namespace/name → pod
  policies = [];
  defaultNamespace = "";
  unchecked = []; // what the user may not read
  noLiveFlows = ""; // why the agents cannot be queried, if they cannot
  items = new Map(); // what the map shows, by key
  edges = new Map();
  records = []; // the newest last
  lost = 0;
  said = null; // the last word on a node that does not answer
  seen = 0;
  traffic = []; // {at, allowed, denied}, the newest last
  unknown = false; // a record has named a pod that the inventory lacks
  hides = () => false; // whether a namespace belonged to a finished kith test

  // inventory takes the lists anew. What only records know stays.
  inventory({ cluster, pods, policies, rehearses, hiddenWhenEmpty, unchecked = [], noLiveFlows = "", defaultNamespace = "" }) {
    this.defaultNamespace = defaultNamespace;
    this.unchecked = unchecked;
    this.noLiveFlows = noLiveFlows;
    this.rehearses = rehearses;
    this.cluster = cluster;
    this.policies = policies;
    this.pods = new Map(pods.map((p) => [`${p.namespace}/${p.name}`, p]));
    const temporary = (namespace) => !!hiddenWhenEmpty && !!namespace?.match(hiddenWhenEmpty), running = new Set(pods.map((p) => p.namespace).filter(temporary));
    this.hides = (namespace) => temporary(namespace) && !running.has(namespace);
    this.records = this.records.filter((r) => this.shows(r));
    for (const edge of this.edges.values()) if ([edge.from, edge.to].some((key) => this.hides(key.split("|")[0]))) this.forget(edge);
    for (const item of this.items.values()) item.pods = [];
    for (const p of pods) this.item(ofPod(p)).pods.push(p);
    for (const [key, item] of this.items) {
      if (item.pod && !item.pods.length && !item.active) this.items.delete(key);
    }
    this.unknown = running.size > 0; // reload until the test has finished
  }

  shows(r) {
    return !this.hides(r.source?.namespace) && !this.hides(r.destination?.namespace);
  }

  item(end) {
    let item = this.items.get(end.key);
    if (!item) this.items.set(end.key, (item = { ...end, pods: [], active: 0, denied: 0 }));
    return item;
  }

  // ofParty is whom a source or destination belongs to on the map. Addresses that ask are not beside those that are asked.
  ofParty(p, group) {
    if (p.pod) {
      if (!this.pods.has(`${p.namespace}/${p.pod}`)) this.unknown = true;
      return ofPod({ ...p, name: p.pod });
    }
    if (p.workload) return ofPod(p);
    // A client with the API server's IP can be any process on its node.
    if (p.apiServer && (group === outside || !p.address)) return { key: `${controlPlane}|API server`, group: controlPlane, kind: "", name: "API server" };
    if (p.unidentified) return { key: `${unidentified}|${p.summary}`, group: unidentified, kind: "", name: p.summary };
    if (p.node) return { key: `${nodes}|${p.node}`, group: nodes, kind: "Node", name: p.node };
    const name = p.domain || p.summary || p.address, end = { key: `${group}|${name}`, group, kind: p.domain ? "Domain" : "", name };
    if (this.items.has(end.key)) return end;
    let addresses = 0;
    for (const item of this.items.values()) addresses += item.group === group && item.kind === end.kind;
    return addresses < (p.domain ? maxDomains : mostAddresses) ? end : { key: `${group}|others`, group, kind: "", name: "other addresses" };
  }

  take(entries) {
    for (const r of entries) {
      if (!this.shows(r)) {
        this.unknown = true; // the namespace may be newer than the inventory
        continue;
      }
      r.at = Date.parse(r.time);
      r.id = this.seen++;
      if (r.lost) this.lost += r.lost;
      if (r.says) this.said = r;
      else if (!r.lost && !r.superseded && !r.stray) this.count(r);
      if (!r.open) this.records.push(r); // an open connection is reported repeatedly, and is not a new flow
    }
    if (this.records.length > mostRecords) this.records = this.records.slice(-mostRecords);
    while (this.edges.size > mostEdges) this.forget(this.edges.values().next().value);
  }

  // count puts a record into its edge. Who is let out may still be denied at the other end: there a connection counts as allowed.
  count(r) {
    const twice = r.verdict !== "denied" && r.end === "egress" && r.destination.pod; // history entries name no pod
    const from = this.item(this.ofParty(r.source, callers)), to = this.item(this.ofParty(r.destination, outside));
    const id = `${from.key} ${to.key}`;
    let edge = this.edges.get(id);
    if (twice && !r.audit && !edge) return;
    if (edge) this.edges.delete(id); // the last used is the last
    else {
      edge = { id, from: from.key, to: to.key, ports: new Map() };
      from.active++;
      to.active++;
    }
    this.edges.set(id, edge);
    const portName = r.destination.port ? `${r.destination.port}/${r.protocol}` : r.scan ? `${r.protocol} scan` : r.protocol;
    const name = portName + familySuffix(r);
    let port = edge.ports.get(name);
    if (!port) edge.ports.set(name, (port = { name, portName, edge, counts: {}, audits: {} }));
    port.audits[r.end] = r.audit && r; // as policies are now
    port.record ||= r;
    if (twice) return;
    if (r.firstSeen) { // a history entry has no count, and the verdict of only one direction
      if (r.verdict === "denied" || port.record.verdict !== "denied") port.record = r;
      return;
    }
    if (r.open && port.record.verdict === "denied") return; // new connections may be denied while an old one stays open
    if (port.record.at <= r.at) port.record = r;
    if (r.open) return;
    port.counts[r.verdict] = (port.counts[r.verdict] || 0) + (r.count || 1);
    this.tally(r);
  }

  tally(r) {
    const at = Math.floor(r.at / strip.width) * strip.width;
    let bucket = this.traffic.findLast((b) => b.at === at);
    if (!bucket) {
      this.traffic.push((bucket = { at, allowed: 0, denied: 0 }));
      this.traffic.sort((a, b) => a.at - b.at);
      this.traffic = this.traffic.slice(-strip.buckets);
    }
    bucket[r.verdict === "denied" ? "denied" : "allowed"] += r.count || 1;
  }

  forget(edge) {
    this.edges.delete(edge.id);
    for (const key of [edge.from, edge.to]) this.items.get(key).active--;
  }

  // connections are all ports of all edges that a filter lets through, the last used last.
  connections(matches) {
    const all = [];
    for (const edge of this.edges.values()) for (const port of edge.ports.values()) if (matches(port.record)) all.push(port);
    return all;
  }
}

// historyModel returns a model of a namespace's history. The inventory's pods are grouped into workloads as in the history.
export function historyModel(history, inventory) {
  const model = new Model();
  model.inventory({ ...inventory, pods: inventory.pods.map((p) => ({ ...p, workload: p.historyWorkload || p.workload })) });
  model.take(history.entries.map((entry) => ({ ...entry, precisionSeconds: history.precisionSeconds })));
  return model;
}

function ofPod(p) {
  const [kind, name] = p.workload ? p.workload.split("/") : ["Pod", p.name];
  return { key: `${p.namespace}|${kind}/${name}`, group: p.namespace, kind, name, pod: true };
}

// familySuffix follows the protocol of an IPv6 record, as in `kith flows`. A history entry has no address, and gets none.
export const familySuffix = (r) => (r.source.address?.includes(":") && r.protocol !== "ICMPv6" ? "/IPv6" : "");

// auditOf is the record that says what policies in audit mode would decide otherwise, if one does.
export const auditOf = ({ audits }) => Object.values(audits).find((r) => r?.audit.verdict === "denied") || Object.values(audits).find(Boolean);

// verdictOf is how a port is shown: also what is allowed, and would not be.
export const verdictOf = (port) => (port.record.verdict === "allowed" && auditOf(port)?.audit.verdict === "denied" ? "audited" : port.record.verdict);

// shortOf is the name of what the map shows under a key, without its kind.
export function shortOf(key) {
  const [group, name] = key.split("|");
  return group.includes(" ") ? name : `${group}/${name.split("/").pop()}`;
}

// nameOf is who a party is, as `kith flows` writes it.
export function nameOf(p) {
  if (p.pod) return `${p.namespace}/${p.pod}`;
  if (p.workload) return `${p.namespace}/${p.workload.split("/").pop()}`;
  const name = p.node ? `node ${p.node}` : p.summary || p.address, role = p.apiServer ? "API server" : p.domain;
  return role && name ? `${role} (${name})` : role || name;
}

// targets are both ends of a record as `kith why` reads them.
export function targets(r) {
  const name = (p) => (r.firstSeen ? p.target : p.pod ? `${p.namespace}/${p.pod}` : p.node ? `node/${p.node}` : p.address.includes(":") ? `[${p.address}]` : p.address);
  if (r.scan || !name(r.source) || !name(r.destination)) return { from: nameOf(r.source), to: nameOf(r.destination), untraceable: true };
  const port = r.protocol.startsWith("ICMP") ? "icmp" : `${r.destination.port}/${r.protocol}`;
  return { from: name(r.source), to: `${name(r.destination)}:${port}` };
}

// decidedBy is what a record says of policies.
export function decidedBy(r) {
  if (r.policy) return `by ${r.policy}`;
  return r.isolatedBy ? `no rule of ${r.isolatedBy.join(", ")} allows it` : r.reason || "";
}

// auditInWords is what policies in audit mode would do with a record's connection.
export const auditInWords = ({ audit, end }) => `audit: would be ${audit.verdict} at ${end}${afterColon(decidedBy(audit))}`;

export const afterColon = (text) => text && `: ${text}`;

// filter makes a function of what a person types: each word must be in a record, or in the part of it that the word names.
export function filter(text) {
  const words = text.toLowerCase().split(/\s+/).filter(Boolean).map((word) => {
    const not = word.length > 1 && word.startsWith("-");
    if (not) word = word.slice(1);
    const [, part, rest] = word.match(/^(from|to|port|policy|node):(.*)$/) || [null, "any", word];
    return { not, part, rest };
  });
  return (r) => words.every(({ not, part, rest }) => matches(r, part, rest) !== not);
}

function matches(r, part, word) {
  const t = (r.texts ||= texts(r));
  return part === "port" ? t.port.includes(word) || word === "" : t[part].includes(word);
}

function texts(r) {
  if (!r.source) return { any: `${r.says || ""} ${r.cause || ""} ${r.node || ""}`.toLowerCase(), from: "", to: "", port: [], policy: "", node: r.node || "" };
  const party = (p) => `${nameOf(p)} ${p.workload || ""} ${p.address || ""}`.toLowerCase();
  const t = {
    from: party(r.source), to: `${party(r.destination)} ${r.serviceName || ""}`, policy: [r.policy, ...(r.isolatedBy || []), r.audit?.policy, ...(r.audit?.isolatedBy || [])].join(" ").toLowerCase(),
    port: [String(r.destination.port || ""), (r.service || "").split(":").pop()], node: r.node || "",
  };
  t.any = `${t.from} ${t.to} ${t.policy} ${t.port[0]} ${r.protocol}${familySuffix(r)} ${r.verdict} ${r.end} ${r.audit ? "audit" : ""}`.toLowerCase();
  return t;
}
