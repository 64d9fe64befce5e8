package metrics

import (
	"cmp"
	"context"
	"errors"
	"runtime"
	"strconv"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/policy/conntrack"
)

// Descriptors of the metrics that are computed from the agent's status on each scrape.
var (
	buildInfo     = desc("kith_build_info", "Version of the agent, and of Go.", "version", "go_version")
	wireguardInfo = desc("kith_wireguard_info", "WireGuard implementation in use: kernel or userspace (wireguard-go).", "implementation")
	ready         = desc("kith_ready", "1 if the node enforces every policy it knows and can start pods.")
	problems      = desc("kith_problems", "Problems that kith status lists.")
	diagnostics   = desc("kith_diagnostics", "Problems that kith status lists, by code and severity.", "code", "severity")

	members     = desc("kith_members", "Gossip members by state, including this node.", "state")
	peers       = desc("kith_peers", "WireGuard peers by state of the preshared key.", "preshared_key")
	silent      = desc("kith_peers_silent", "Peers that do not respond to tunnel probes.")
	relayed     = desc("kith_peers_relayed", "Peers that are reached through a hub.", "hub")
	nodeTraffic = desc("kith_peers_node_traffic_encrypted", "Peers whose node IPs are routed through the tunnel.")
	handshake   = desc("kith_peer_last_handshake_timestamp_seconds", "Time of the last handshake with another node.", "peer")
	received    = desc("kith_peer_received_bytes_total", "Bytes received from a peer since the lane's last key rotation.", "peer", "lane")
	sent        = desc("kith_peer_sent_bytes_total", "Bytes sent to a peer since the lane's last key rotation.", "peer", "lane")
	roundTrip   = desc("kith_peer_round_trip_seconds", "Round-trip latency to a peer through the tunnel.", "peer")
	loss        = desc("kith_peer_loss_ratio", "Fraction of recent probes to a peer that were lost.", "peer")
	mtu         = desc("kith_peer_mtu_bytes", "Confirmed path MTU to a peer.", "peer")
	generation  = desc("kith_keys_generation", "Generation of the node's WireGuard keys.")
	settled     = desc("kith_keys_settled_generation", "Key generation that the node uses to send to all alive peers.")

	rejected      = desc("kith_claims_rejected_total", "Node claims that were rejected.", "cause")
	undecryptable = desc("kith_gossip_undecryptable_total", "Gossip packets and streams that no gossip key could decrypt.")
	gossipDropped = desc("kith_gossip_dropped_total", "Gossip packets, streams and messages dropped before processing.", "cause")

	identities  = desc("kith_identities", "Identities of all pods in the cluster.")
	policies    = desc("kith_policies", "Policies that the agent knows.")
	audited     = desc("kith_policies_audited", "Policies that are not enforced now: in audit mode, or outside their enforcement period.")
	subjects    = desc("kith_subjects", "Pods of the node that a policy selects.")
	attachments = desc("kith_attachments", "Interfaces of the node's pods.")
	elements    = desc("kith_table_elements", "Set and map elements in Kith's nftables table.")

	audits        = desc("kith_policy_audits_total", "Connections and denied packets whose verdict would change if audit-mode policies were enforced.", "verdict")
	sampled       = desc("kith_flows_sampled_total", "Times that flow records were skipped because the connection rate was too high.")
	disagreements = desc("kith_policy_disagreements_total", "Connections for which the kernel's verdict differed from the policies.")
	undone        = desc("kith_policy_table_undone_total", "Times that the agent repaired its nftables table after another process changed it.")

	used             = desc("kith_pod_addresses_used", "Pod IPs allocated on the node.", "family")
	free             = desc("kith_pod_addresses_free", "Unallocated pod IPs on the node.", "family")
	connections      = desc("kith_conntrack_entries", "Entries in the node's conntrack table.")
	connectionsLimit = desc("kith_conntrack_entries_limit", "Capacity of the node's conntrack table.")
)

func desc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc(name, help, labels, nil)
}

// maxPeersWithSeries is the largest number of peers for which per-peer series are exported. Across a cluster, their
// number grows with the square of its size.
const mostPeers = 100

// agentSnapshot is the agent's state at the time of one scrape.
type values struct {
	report      agentapi.Report
	addresses   []cni.Usage
	connections int
	capacity    int
}

const (
	// snapshotTTL is how long scrapes share one snapshot, so that frequent scrapes add no load.
	fresh = time.Second
	// reportTimeout limits the time to get the agent's status report.
	patience = 10 * time.Second
)

// collector is a prometheus.Collector that converts the agent's state to metrics.
type collector struct {
	options Options

	mu    sync.Mutex // held while reading the agent's state, so concurrent scrapes wait
	at    time.Time
	last  values
	drops drops
}

func newCollector(o Options) *collector {
	c := &collector{options: o, drops: newDrops()}
	if _, err := o.Drops(); err != nil {
		o.Log.Warn("failed to read the initial drop counters; metrics will include drops from before the agent started", "error", err)
	}
	return c
}

// Describe sends no descriptors, which makes this an unchecked collector: its series depend on the agent's state.
func (*collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c *collector) Collect(to chan<- prometheus.Metric) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if time.Since(c.at) >= fresh {
		c.last, c.at = c.read(), time.Now()
	}
	s := sink(to)
	s.node(c.last)
	s.diagnostics(c.last.report.Diagnostics)
	s.mesh(c.last.report)
	s.rejected(c.last.report.Refused)
	s.gossip(c.last.report.Gossip)
	if len(c.last.report.Peers) <= mostPeers {
		s.peers(c.last.report)
	}
	c.drops.collect(s)
}

// readSnapshot reads the agent's state. Values that cannot be read are left unset.
func (c *collector) read() values {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	v := values{report: c.options.Report(ctx), addresses: c.options.Addresses()}
	var err error
	if v.connections, v.capacity, err = c.options.Connections(); err != nil && !errors.Is(err, conntrack.ErrAbsent) {
		c.options.Log.Warn("failed to read conntrack usage for metrics", "error", err)
	}
	c.count()
	return v
}

// updateDropCounts adds the packets that the nftables rules have counted since the last call.
func (c *collector) count() {
	counted, err := c.options.Drops()
	if err != nil {
		c.options.Log.Warn("failed to read drop counters for metrics", "error", err)
	}
	c.drops.add(counted)
}

// metricSink receives the metrics of one scrape.
type sink chan<- prometheus.Metric

func (s sink) gauge(d *prometheus.Desc, value float64, labels ...string) {
	s.put(d, prometheus.GaugeValue, value, labels)
}

func (s sink) counter(d *prometheus.Desc, value float64, labels ...string) {
	s.put(d, prometheus.CounterValue, value, labels)
}

func (s sink) put(d *prometheus.Desc, t prometheus.ValueType, value float64, labels []string) {
	m, err := prometheus.NewConstMetric(d, t, value, labels...)
	if err != nil {
		m = prometheus.NewInvalidMetric(d, err)
	}
	s <- m
}

func (s sink) diagnostics(all []agentapi.Problem) {
	counts := map[[2]string]float64{}
	for _, p := range all {
		counts[[2]string{string(p.Code), string(p.Severity)}]++
	}
	for labels, n := range counts {
		s.gauge(diagnostics, n, labels[:]...)
	}
}

// emitRejectedClaims exports rejected claims by cause. The node name is not a label, because the sender of a claim
// controls it.
func (s sink) rejected(all []agentapi.Refused) {
	sums := map[string]uint64{}
	for _, cause := range claim.Causes() {
		sums[string(cause)] = 0
	}
	for _, r := range all {
		sums[r.Cause] += r.Count
	}
	s.sums(rejected, sums)
}

func (s sink) gossip(g agentapi.Gossip) {
	s.counter(undecryptable, float64(g.Undecryptable))
	sums := map[string]uint64{}
	for _, d := range g.Dropped {
		sums[d.Cause] += d.Count
	}
	s.sums(gossipDropped, sums)
}

func (s sink) sums(d *prometheus.Desc, byCause map[string]uint64) {
	for cause, sum := range byCause {
		s.counter(d, float64(sum), cause)
	}
}

func (s sink) node(v values) {
	r := v.report
	s.gauge(buildInfo, 1, r.Version, runtime.Version())
	s.gauge(wireguardInfo, 1, r.Device.Kind)
	isReady := 0.0
	if r.Ready {
		isReady = 1
	}
	s.gauge(ready, isReady)
	s.gauge(problems, float64(len(r.Problems)))
	s.gauge(identities, float64(r.Identities))
	s.gauge(policies, float64(r.Policies))
	s.gauge(audited, float64(r.Audit.Policies))
	s.counter(audits, float64(r.Audit.Denied), "denied")
	s.counter(audits, float64(r.Audit.Allowed), "allowed")
	s.counter(sampled, float64(r.Sampled))
	s.gauge(subjects, float64(r.Subjects))
	s.gauge(attachments, float64(r.Attachments))
	s.gauge(elements, float64(r.Elements))
	s.counter(disagreements, float64(r.SelfCheck.Disagreements))
	s.counter(undone, float64(r.SelfCheck.Undone))
	for _, a := range v.addresses {
		s.gauge(used, a.Used, a.Family)
		s.gauge(free, a.Free, a.Family)
	}
	if v.capacity > 0 {
		s.gauge(connections, float64(v.connections))
		s.gauge(connectionsLimit, float64(v.capacity))
	}
}

// emitMeshTotals exports the metrics that aggregate over all peers.
func (s sink) mesh(r agentapi.Report) {
	states := map[agentapi.State]int{agentapi.Alive: 0, agentapi.Dead: 0, agentapi.Unknown: 0}
	for _, m := range r.Members {
		states[m.State]++
	}
	for state, n := range states {
		s.gauge(members, float64(n), string(state))
	}
	const pending = "pending"
	keys := map[string]int{"agreed": 0, pending: 0, "declined": 0, "off": 0}
	for _, p := range r.Peers {
		keys[cmp.Or(p.PresharedKey, pending)]++
	}
	for state, n := range keys {
		s.gauge(peers, float64(n), state)
	}
	s.paths(r.Peers)
	mute := 0
	for _, w := range r.Ways {
		if !w.SilentSince.IsZero() {
			mute++
		}
	}
	s.gauge(silent, float64(mute))
	s.gauge(generation, float64(r.Keys.Generation))
	s.gauge(settled, float64(r.Keys.Settled))
}

func (s sink) paths(all []agentapi.Peer) {
	hubs, encrypted := map[string]int{}, 0
	for _, p := range all {
		if p.Via != "" {
			hubs[p.Via]++
		}
		if p.NodeTrafficEncrypted {
			encrypted++
		}
	}
	for hub, n := range hubs {
		s.gauge(relayed, float64(n), hub)
	}
	s.gauge(nodeTraffic, float64(encrypted))
}

// emitPerPeer exports the per-peer metrics. Values that have not been measured yet have no series.
func (s sink) peers(r agentapi.Report) {
	for _, p := range r.Peers {
		if !p.LastHandshake.IsZero() {
			s.gauge(handshake, float64(p.LastHandshake.UnixMilli())/1e3, p.Node)
		}
		for lane, carried := range p.Lanes {
			s.counter(received, float64(carried.RxBytes), p.Node, strconv.Itoa(lane))
			s.counter(sent, float64(carried.TxBytes), p.Node, strconv.Itoa(lane))
		}
	}
	for _, w := range r.Ways {
		if w.RoundTrip > 0 {
			s.gauge(roundTrip, w.RoundTrip.Seconds(), w.Node)
		}
		if w.MTU > 0 {
			s.gauge(mtu, float64(w.MTU), w.Node)
		}
		s.gauge(loss, w.Loss, w.Node)
	}
}
