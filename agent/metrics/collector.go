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

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/flow"
)

// Descriptors of the metrics that are computed from the agent's status on each scrape.
var (
	buildInfoDesc     = newDesc("kith_build_info", "Version of the agent, and of Go.", "version", "go_version")
	wireguardInfoDesc = newDesc("kith_wireguard_info", "WireGuard implementation in use: kernel or userspace (wireguard-go).", "implementation")
	readyDesc         = newDesc("kith_ready", "1 if the node enforces every policy it knows and can start pods.")
	problemsDesc      = newDesc("kith_problems", "Problems that kith status lists.")
	diagnosticsDesc   = newDesc("kith_diagnostics", "Problems that kith status lists, by code and severity.", "code", "severity")
	inputAgeDesc      = newDesc("kith_input_age_seconds", "Time since the agent's copy of a resource was last known to be current.", "resource")

	membersDesc              = newDesc("kith_members", "Gossip members by state, including this node.", "state")
	peersDesc                = newDesc("kith_peers", "WireGuard peers by state of the preshared key.", "preshared_key")
	unresponsivePeersDesc    = newDesc("kith_peers_silent", "Peers that do not respond to tunnel probes.")
	relayedPeersDesc         = newDesc("kith_peers_relayed", "Peers that are reached through a hub.", "hub")
	nodeTrafficEncryptedDesc = newDesc("kith_peers_node_traffic_encrypted", "Peers whose node IPs are routed through the tunnel.")
	lastHandshakeDesc        = newDesc("kith_peer_last_handshake_timestamp_seconds", "Time of the last handshake with another node.", "peer")
	receivedBytesDesc        = newDesc("kith_peer_received_bytes_total", "Bytes received from a peer since the lane's last key rotation.", "peer", "lane")
	sentBytesDesc            = newDesc("kith_peer_sent_bytes_total", "Bytes sent to a peer since the lane's last key rotation.", "peer", "lane")
	roundTripDesc            = newDesc("kith_peer_round_trip_seconds", "Round-trip latency to a peer through the tunnel.", "peer")
	lossRatioDesc            = newDesc("kith_peer_loss_ratio", "Fraction of recent probes to a peer that were lost.", "peer")
	pathMTUDesc              = newDesc("kith_peer_mtu_bytes", "Confirmed path MTU to a peer.", "peer")
	keyGenerationDesc        = newDesc("kith_keys_generation", "Generation of the node's WireGuard keys.")
	keyGenerationInUseDesc   = newDesc("kith_keys_settled_generation", "Key generation that the node uses to send to all alive peers.")

	rejectedKeyClaimsDesc   = newDesc("kith_claims_rejected_total", "Node claims that were rejected.", "cause")
	gossipUndecryptableDesc = newDesc("kith_gossip_undecryptable_total", "Gossip packets and streams that no gossip key could decrypt.")
	gossipDroppedDesc       = newDesc("kith_gossip_dropped_total", "Gossip packets, streams and messages dropped before processing.", "cause")

	identitiesDesc         = newDesc("kith_identities", "Identities of all pods in the cluster.")
	policiesDesc           = newDesc("kith_policies", "Policies that the agent knows.")
	auditedPoliciesDesc    = newDesc("kith_policies_audited", "Policies that are not enforced now: in audit mode, or outside their enforcement period.")
	policySelectedPodsDesc = newDesc("kith_subjects", "Pods of the node that a policy selects.")
	attachmentsDesc        = newDesc("kith_attachments", "Interfaces of the node's pods.")
	tableElementsDesc      = newDesc("kith_table_elements", "Set and map elements in Kith's nftables table.")

	auditVerdictChangesDesc = newDesc("kith_policy_audits_total", "Connections and denied packets whose verdict would change if audit-mode policies were enforced.", "verdict")
	flowsSampledDesc        = newDesc("kith_flows_sampled_total", "Times that flow records were skipped because the connection rate was too high.")
	historyEntriesDesc      = newDesc("kith_history_entries", "Distinct connections that the agent holds for the traffic history.")
	historyRequestsDesc     = newDesc("kith_history_requests_total", "API requests for the traffic history.", "result")
	historyGapsDesc         = newDesc("kith_history_gaps_total", "Gaps in the traffic history that the agent started or extended for its node.")
	verdictMismatchesDesc   = newDesc("kith_policy_disagreements_total", "Connections for which the kernel's verdict differed from the policies.")
	tableRepairsDesc        = newDesc("kith_policy_table_undone_total", "Times that the agent repaired its nftables table after another process changed it.")

	denialEventsDesc    = newDesc("kith_denial_events_total", "Denials by the result of their PolicyDenied Event.", "result")
	flowsExportedDesc   = newDesc("kith_flows_exported_total", "Flow records written to the export.")
	flowsExportLostDesc = newDesc("kith_flows_export_lost_total", "Flow records missing from the export.")

	connectionResetsDesc = newDesc("kith_connection_resets_total", "Ends of TCP connections that the node has reset.", "cause")

	gatewayAvailableDesc = newDesc("kith_egress_gateway_available", "1 if the node reaches a gateway that has an address of the EgressGateway.", "name")
	gatewayPodsDesc      = newDesc("kith_egress_gateway_pods", "Pods of the node that the EgressGateway selects.", "name")
	gatewaySwitchesDesc  = newDesc("kith_egress_gateway_switches_total", "Times that the node changed its gateway for the EgressGateway.", "name")

	firewallObjectsDesc   = newDesc("kith_node_firewall_objects", "NodeFirewalls that are enforced or audited on the node.", "mode")
	firewallDroppedDesc   = newDesc("kith_node_firewall_dropped_packets_total", "Packets that the node firewall dropped.", "target")
	firewallAuditedDesc   = newDesc("kith_node_firewall_audited_packets_total", "Packets that NodeFirewalls in audit mode would drop.", "target")
	firewallOpenPortsDesc = newDesc("kith_node_firewall_open_management_ports", "Management ports that are open to all.")

	podIPsUsedDesc       = newDesc("kith_pod_addresses_used", "Pod IPs allocated on the node.", "family")
	podIPsFreeDesc       = newDesc("kith_pod_addresses_free", "Unallocated pod IPs on the node.", "family")
	conntrackEntriesDesc = newDesc("kith_conntrack_entries", "Entries in the node's conntrack table.")
	conntrackLimitDesc   = newDesc("kith_conntrack_entries_limit", "Capacity of the node's conntrack table.")
)

func newDesc(name, help string, labels ...string) *prometheus.Desc {
	return prometheus.NewDesc(name, help, labels, nil)
}

// maxPeersWithSeries is the largest number of peers for which per-peer series are exported. The limit is needed because
// the number of such series in a cluster grows with the square of the node count.
const maxPeersWithSeries = 100

// agentSnapshot is the agent's state at the time of one scrape.
type agentSnapshot struct {
	report           agentapi.Report
	podIPUsage       []cni.Usage
	conntrackEntries int
	conntrackLimit   int
	denials          map[string]flow.DenialCount
}

const (
	// snapshotTTL is how long scrapes share one snapshot, so that frequent scrapes add no load.
	snapshotTTL = time.Second
	// reportTimeout limits the time to get the agent's status report.
	reportTimeout = 10 * time.Second
)

// collector is a prometheus.Collector that converts the agent's state to metrics.
type collector struct {
	options Options

	mu           sync.Mutex // held while reading the agent's state, so concurrent scrapes wait
	snapshotTime time.Time
	snapshot     agentSnapshot
	drops        dropCounts
}

func newCollector(o Options) *collector {
	c := &collector{options: o, drops: newDropCounts()}
	if _, err := o.ReadDropCounters(); err != nil {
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
	if time.Since(c.snapshotTime) >= snapshotTTL {
		c.snapshot, c.snapshotTime = c.readSnapshot(), time.Now()
	}
	s := metricSink(to)
	s.emitNodeMetrics(c.snapshot)
	s.emitProblems(c.snapshot.report.Diagnostics)
	for _, input := range c.snapshot.report.Inputs {
		s.gauge(inputAgeDesc, input.AgeSeconds, input.Resource)
	}
	s.emitMeshTotals(c.snapshot.report)
	s.emitEgressGateways(c.snapshot.report.EgressGateways)
	s.emitNodeFirewall(c.snapshot.report.NodeFirewall)
	s.emitRejectedClaims(c.snapshot.report.RejectedClaims)
	s.emitGossipDrops(c.snapshot.report.Gossip)
	if len(c.snapshot.report.Peers) <= maxPeersWithSeries {
		s.emitPerPeer(c.snapshot.report)
	}
	c.drops.collect(s)
	s.emitDenialCounts(c.snapshot.denials)
	if c.options.FlowOutputs != nil {
		s.emitFlowOutputs(c.options.FlowOutputs())
	}
	if c.options.ResetCounts != nil {
		for cause, count := range c.options.ResetCounts() {
			s.counter(connectionResetsDesc, float64(count), cause)
		}
	}
}

func (s metricSink) emitEgressGateways(all []agentapi.EgressGateway) {
	for _, g := range all {
		available := 0.0
		if g.Available {
			available = 1
		}
		s.gauge(gatewayAvailableDesc, available, g.Name)
		s.gauge(gatewayPodsDesc, float64(g.Pods), g.Name)
		s.counter(gatewaySwitchesDesc, float64(g.Switches), g.Name)
	}
}

func (s metricSink) emitNodeFirewall(f *agentapi.NodeFirewall) {
	if f == nil {
		return
	}
	for target, packets := range f.Dropped {
		s.counter(firewallDroppedDesc, float64(packets), target)
		s.counter(firewallAuditedDesc, float64(f.WouldDrop[target]), target)
	}
	if f.Version != "" {
		s.gauge(firewallObjectsDesc, float64(len(f.EnforcedNames)), "enforce")
		s.gauge(firewallObjectsDesc, float64(len(f.AuditedNames)), "audit")
		s.gauge(firewallOpenPortsDesc, float64(len(f.PublicManagementPorts)))
	}
}

func (s metricSink) emitFlowOutputs(o FlowOutputs) {
	s.counter(denialEventsDesc, float64(o.EventsCreated), "created")
	s.counter(denialEventsDesc, float64(o.EventsLimited), "limited")
	s.counter(denialEventsDesc, float64(o.EventsFailed), "failed")
	s.counter(flowsExportedDesc, float64(o.Exported))
	s.counter(flowsExportLostDesc, float64(o.ExportLost))
}

// readSnapshot reads the agent's state. Values that cannot be read are left unset.
func (c *collector) readSnapshot() agentSnapshot {
	ctx, cancel := context.WithTimeout(context.Background(), reportTimeout)
	defer cancel()
	v := agentSnapshot{report: c.options.Report(ctx), podIPUsage: c.options.PodIPUsage()}
	var err error
	if v.conntrackEntries, v.conntrackLimit, err = c.options.ConntrackUsage(); err != nil && !errors.Is(err, conntrack.ErrUnavailable) {
		c.options.Log.Warn("failed to read conntrack usage for metrics", "error", err)
	}
	if c.options.DenialCounts != nil {
		v.denials = c.options.DenialCounts()
	}
	c.updateDropCounts()
	return v
}

// updateDropCounts adds the packets that the nftables rules have counted since the last call.
func (c *collector) updateDropCounts() {
	counted, err := c.options.ReadDropCounters()
	if err != nil {
		c.options.Log.Warn("failed to read drop counters for metrics", "error", err)
	}
	c.drops.add(counted)
}

// metricSink receives the metrics of one scrape.
type metricSink chan<- prometheus.Metric

func (s metricSink) gauge(d *prometheus.Desc, value float64, labels ...string) {
	s.emit(d, prometheus.GaugeValue, value, labels)
}

func (s metricSink) counter(d *prometheus.Desc, value float64, labels ...string) {
	s.emit(d, prometheus.CounterValue, value, labels)
}

func (s metricSink) emit(d *prometheus.Desc, t prometheus.ValueType, value float64, labels []string) {
	m, err := prometheus.NewConstMetric(d, t, value, labels...)
	if err != nil {
		m = prometheus.NewInvalidMetric(d, err)
	}
	s <- m
}

func (s metricSink) emitProblems(all []agentapi.Problem) {
	counts := map[[2]string]float64{}
	for _, p := range all {
		counts[[2]string{string(p.Code), string(p.Severity)}]++
	}
	for labels, n := range counts {
		s.gauge(diagnosticsDesc, n, labels[:]...)
	}
}

// emitRejectedClaims exports the number of rejected claims (signed key advertisements from other nodes), by cause. The
// node name is not a label, because the sender chooses that name and could create unlimited series.
func (s metricSink) emitRejectedClaims(all []agentapi.RejectedClaim) {
	sums := map[string]uint64{}
	for _, cause := range claim.Causes() {
		sums[string(cause)] = 0
	}
	for _, r := range all {
		sums[r.Cause] += r.Count
	}
	s.emitCountersByCause(rejectedKeyClaimsDesc, sums)
}

func (s metricSink) emitGossipDrops(g agentapi.Gossip) {
	s.counter(gossipUndecryptableDesc, float64(g.Undecryptable))
	sums := map[string]uint64{}
	for _, d := range g.Dropped {
		sums[d.Cause] += d.Count
	}
	s.emitCountersByCause(gossipDroppedDesc, sums)
}

func (s metricSink) emitCountersByCause(d *prometheus.Desc, byCause map[string]uint64) {
	for cause, sum := range byCause {
		s.counter(d, float64(sum), cause)
	}
}

func (s metricSink) emitNodeMetrics(v agentSnapshot) {
	r := v.report
	s.gauge(buildInfoDesc, 1, r.Version, runtime.Version())
	s.gauge(wireguardInfoDesc, 1, r.Device.Kind)
	isReady := 0.0
	if r.Ready {
		isReady = 1
	}
	s.gauge(readyDesc, isReady)
	s.gauge(problemsDesc, float64(len(r.Problems)))
	s.gauge(identitiesDesc, float64(r.Identities))
	s.gauge(policiesDesc, float64(r.Policies))
	s.gauge(auditedPoliciesDesc, float64(r.Audit.Policies))
	s.counter(auditVerdictChangesDesc, float64(r.Audit.Denied), "denied")
	s.counter(auditVerdictChangesDesc, float64(r.Audit.Allowed), "allowed")
	s.counter(flowsSampledDesc, float64(r.SampledOut))
	if h := r.History; h != nil {
		s.gauge(historyEntriesDesc, float64(h.Entries))
		s.counter(historyGapsDesc, float64(h.Gaps))
		for result, count := range map[string]uint64{"read": h.Reads, "written": h.Writes, "conflict": h.Conflicts, "error": h.Errors} {
			s.counter(historyRequestsDesc, float64(count), result)
		}
	}
	s.gauge(policySelectedPodsDesc, float64(r.Subjects))
	s.gauge(attachmentsDesc, float64(r.Attachments))
	s.gauge(tableElementsDesc, float64(r.SetElements))
	s.counter(verdictMismatchesDesc, float64(r.SelfCheck.Disagreements))
	s.counter(tableRepairsDesc, float64(r.SelfCheck.Repairs))
	for _, a := range v.podIPUsage {
		s.gauge(podIPsUsedDesc, a.Used, a.Family)
		s.gauge(podIPsFreeDesc, a.Free, a.Family)
	}
	if v.conntrackLimit > 0 {
		s.gauge(conntrackEntriesDesc, float64(v.conntrackEntries))
		s.gauge(conntrackLimitDesc, float64(v.conntrackLimit))
	}
}

// emitMeshTotals exports the metrics that aggregate over all peers.
func (s metricSink) emitMeshTotals(r agentapi.Report) {
	states := map[agentapi.MemberState]int{agentapi.Alive: 0, agentapi.Dead: 0, agentapi.Unknown: 0}
	for _, m := range r.Members {
		states[m.State]++
	}
	for state, n := range states {
		s.gauge(membersDesc, float64(n), string(state))
	}
	const pending = "pending"
	keys := map[string]int{"agreed": 0, pending: 0, "declined": 0, "off": 0}
	for _, p := range r.Peers {
		keys[cmp.Or(p.PresharedKey, pending)]++
	}
	for state, n := range keys {
		s.gauge(peersDesc, float64(n), state)
	}
	s.emitPeerRouting(r.Peers)
	unresponsive := 0
	for _, w := range r.TunnelPaths {
		if !w.SilentSince.IsZero() {
			unresponsive++
		}
	}
	s.gauge(unresponsivePeersDesc, float64(unresponsive))
	s.gauge(keyGenerationDesc, float64(r.Keys.Generation))
	s.gauge(keyGenerationInUseDesc, float64(r.Keys.Settled))
}

func (s metricSink) emitPeerRouting(all []agentapi.Peer) {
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
		s.gauge(relayedPeersDesc, float64(n), hub)
	}
	s.gauge(nodeTrafficEncryptedDesc, float64(encrypted))
}

// emitPerPeer exports the per-peer metrics. Values that have not been measured yet have no series.
func (s metricSink) emitPerPeer(r agentapi.Report) {
	for _, p := range r.Peers {
		if !p.LastHandshake.IsZero() {
			s.gauge(lastHandshakeDesc, float64(p.LastHandshake.UnixMilli())/1e3, p.Node)
		}
		for lane, carried := range p.Lanes {
			s.counter(receivedBytesDesc, float64(carried.RxBytes), p.Node, strconv.Itoa(lane))
			s.counter(sentBytesDesc, float64(carried.TxBytes), p.Node, strconv.Itoa(lane))
		}
	}
	for _, w := range r.TunnelPaths {
		if w.RoundTrip > 0 {
			s.gauge(roundTripDesc, w.RoundTrip.Seconds(), w.Node)
		}
		if w.MTU > 0 {
			s.gauge(pathMTUDesc, float64(w.MTU), w.Node)
		}
		s.gauge(lossRatioDesc, w.Loss, w.Node)
	}
}
