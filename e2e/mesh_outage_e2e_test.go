//go:build e2e

package e2e

import (
	"context"
	"flag"
	"fmt"
	"net/netip"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/window"
)

const (
	outageSendInterval = 10 * time.Millisecond
	// maxHealTime is how soon after a partition ends all nodes must see each other and all pods must connect.
	maxHealTime = 30 * time.Second
	// maxFlowGap is the longest pause in delivery allowed on a flow that an outage should not affect. It is longer than
	// the pauses that a busy machine causes, and shorter than a reconnect after a timeout takes.
	maxFlowGap = 5 * time.Second
	// nodeRestartTimeout limits the time for a node to restart with all its pods.
	nodeRestartTimeout = 4 * time.Minute
)

var outageLength = fixture.Flag(flag.Duration, "outage", "KITH_E2E_OUTAGE", fixture.ShortOrFull(12*time.Second, 30*time.Second), "length of each outage")

// TestPolicyStaysEnforcedDuringOutages partitions nodes and blocks the API server, each for outageLength, while
// datagrams flow between pods on all pairs of nodes. Denied traffic must never be delivered, and no pod traffic may
// cross the underlay unencrypted. Flows that an outage does not affect must continue, and the affected flows must
// recover in time.
func TestPolicyStaysEnforcedDuringOutages(t *testing.T) {
	length := *outageLength
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout+3*length)
	defer cancel()
	w := newFlowFixture(ctx, t, outageSendInterval)
	underlay, err := sharedCluster.Capture()
	fixture.MustDo(w, "watch the underlay", err)
	first, last := sharedCluster.Members[0], sharedCluster.Members[len(sharedCluster.Members)-1]
	t.Run("OneNodeCutOff", func(t *testing.T) { w.withT(t).checkPartition(ctx, last.Name, length) })
	t.Run("ControlPlaneCutOff", func(t *testing.T) {
		fixture.SkipUnlessFull(t, "combines the other two outages")
		w.withT(t).checkPartition(ctx, first.Name, length)
	})
	t.Run("APIAway", func(t *testing.T) { w.withT(t).checkAPIOutage(ctx, length) })
	seen, err := underlay.Stop()
	fixture.MustDo(w, "watch the underlay", err)
	t.Log(seen)
	if seen.Leaks > 0 || seen.MissedLeaks > 0 || seen.Classes[cluster.WireGuardClass] == 0 {
		t.Errorf("%d pod packets crossed the underlay unencrypted (%d may have been missed), %d in the tunnel", seen.Leaks, seen.MissedLeaks,
			seen.Classes[cluster.WireGuardClass])
	}
}

// startFlowsBetweenAllNodes starts one allowed and two denied flows from every node to every node.
func (ff *flowFixture) startFlowsBetweenAllNodes() []probeFlow {
	ff.Helper()
	var all []probeFlow
	for _, from := range sharedCluster.Members {
		for _, to := range sharedCluster.Members {
			friend, foe, target, guarded := ff.podsByRole["friend"], ff.podsByRole["foe"], ff.podsByRole["target"], ff.podsByRole["guarded"]
			suffix := ", " + from.Name + " → " + to.Name
			all = append(all, ff.startFlow(friend[from.Name], target[to.Name], "friend → target"+suffix, true),
				ff.startFlow(foe[from.Name], target[to.Name], "foe → target"+suffix, false),
				ff.startFlow(target[from.Name], guarded[to.Name], "target → guarded"+suffix, false))
		}
	}
	return all
}

// openConnections opens an allowed TCP connection between each ordered pair of the given nodes.
func (ff *flowFixture) openConnections(nodes []cluster.Node) []probeFlow {
	ff.Helper()
	var all []probeFlow
	for _, from := range nodes {
		for _, to := range nodes {
			f, err := ff.sender.StartTCPFlow(ff.podsByRole["friend"][from.Name], ff.podsByRole["target"][to.Name])
			fixture.MustDo(ff, "connect", err)
			all = append(all, probeFlow{f, "connection friend → target, " + from.Name + " → " + to.Name, true})
		}
	}
	return all
}

// splitFlows separates the flows that match a predicate from the rest.
func splitFlows(all []probeFlow, match func(probeFlow) bool) (chosen, others []probeFlow) {
	for _, p := range all {
		if match(p) {
			chosen = append(chosen, p)
		} else {
			others = append(others, p)
		}
	}
	return chosen, others
}

func resetFlowCounters(probes []probeFlow) {
	now := time.Now()
	for _, p := range probes {
		p.ResetStats(now)
	}
}

// awaitAllowedDelivery waits until every allowed flow has delivered a datagram since its counters were last reset. It
// returns the time at which the slowest flow delivered its first datagram.
func (ff *flowFixture) awaitAllowedDelivery(probes []probeFlow, limit time.Duration) (last time.Time) {
	ff.Helper()
	start := time.Now()
	for _, p := range probes {
		for p.allowed && p.Stats().Delivered == 0 {
			if time.Since(start) > limit {
				ff.Fatalf("%s: %s: nothing arrived in %s", p.description, p.Flow, limit)
			}
			time.Sleep(20 * time.Millisecond)
		}
		last = laterOf(last, p.Stats().FirstArrival)
	}
	return last
}

// checkUninterrupted checks that no denied datagram was delivered, and that no allowed flow stalled.
func (ff *flowFixture) checkUninterrupted(what string, probes []probeFlow) {
	ff.Helper()
	tried := ff.checkNoneDelivered(probes)
	sent, lost, gap := 0, 0, time.Duration(0)
	for _, p := range probes {
		if !p.allowed {
			continue
		}
		c := p.Stats()
		sent, lost, gap = sent+c.Sent, lost+c.Sent-c.Delivered, max(gap, c.LongestGap)
		if c.Delivered == 0 || c.LongestGap > maxFlowGap || time.Since(c.LastDeliveredSentAt) > maxFlowGap {
			ff.Errorf("%s: %s: the flow stalled: %+v", p.description, p.Flow, c)
		}
	}
	ff.Logf("%s: %d denied datagrams tried; %d of %d allowed ones lost, longest gap %s", what, tried, lost, sent, gap.Round(time.Millisecond))
}

func (ff *flowFixture) sleepUntil(ctx context.Context, what string, until time.Time) {
	ff.Helper()
	select {
	case <-ctx.Done():
		ff.Fatalf("%s: %v", what, ctx.Err())
	case <-time.After(time.Until(until)):
	}
}

// checkPartition disconnects a node from the other nodes for the given length of time, and then reconnects it. Traffic
// between the other nodes must keep flowing, and all traffic must recover afterward.
func (ff *flowFixture) checkPartition(ctx context.Context, node string, length time.Duration) {
	probes := ff.startFlowsBetweenAllNodes()
	defer stopFlows(probes)
	ff.awaitAllowedDelivery(probes, waitTimeout)
	fixture.MustDo(ff, "cut "+node+" off", sharedCluster.Disconnect(node))
	ff.Cleanup(func() { _ = sharedCluster.Reconnect(node) })
	resetFlowCounters(probes)
	ff.sleepUntil(ctx, "partition", time.Now().Add(length))
	across, others := splitFlows(probes, func(p probeFlow) bool { return (p.From.Node == node) != (p.To.Node == node) })
	ff.checkUninterrupted("pairs on one side", others)
	for _, p := range across {
		if c := p.Stats(); c.Delivered > 0 {
			ff.Errorf("%s: %d datagrams crossed the partition", p.Flow, c.Delivered)
		}
	}
	for _, n := range sharedCluster.Members {
		ff.Logf("%s, partitioned for %s: %s", n.Name, length, memberSummary(ff.mustAgentStatus(n.Name)))
	}
	fixture.MustDo(ff, "put "+node+" back", sharedCluster.Reconnect(node))
	start := time.Now()
	resetFlowCounters(probes)
	view := ff.awaitAllMembersAlive(start)
	pods := ff.awaitAllowedDelivery(probes, waitTimeout).Sub(start)
	ff.Logf("healed after %s: membership converged after %s, all pairs of pods reach each other after %s", length, view.Round(time.Millisecond), pods.Round(time.Millisecond))
	if view > maxHealTime || pods > maxHealTime {
		ff.Errorf("recovery took too long, want at most %s", maxHealTime)
	}
	ff.checkNoneDelivered(probes)
}

// awaitAllMembersAlive waits until every node considers every node alive, and returns the time elapsed since the given
// time.
func (ff *flowFixture) awaitAllMembersAlive(since time.Time) time.Duration {
	ff.Helper()
	for {
		converged := 0
		for _, n := range sharedCluster.Members {
			if r, err := sharedCluster.FetchAgentStatus(n.Name); err == nil && allMembersAlive(r) {
				converged++
			}
		}
		if elapsed := time.Since(since); converged == len(sharedCluster.Members) {
			return elapsed
		} else if elapsed > 2*waitTimeout {
			ff.Fatalf("after %s only %d nodes see all others", elapsed, converged)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// checkAPIOutage makes the API server unreachable. Meanwhile, it kills one node's agent and power-cycles another node.
func (ff *flowFixture) checkAPIOutage(ctx context.Context, length time.Duration) {
	killed, cycled := sharedCluster.Members[1].Name, sharedCluster.Members[2].Name
	probes := append(ff.startFlowsBetweenAllNodes(), ff.openConnections(sharedCluster.Members[:2])...)
	defer stopFlows(probes)
	ff.awaitAllowedDelivery(probes, waitTimeout)
	awaitRulesIdle(ctx, ff.T)
	before := map[string]fixture.AgentStatus{}
	for _, n := range sharedCluster.Members {
		before[n.Name] = ff.mustAgentStatus(n.Name)
	}
	fixture.MustDo(ff, "take the API server away", sharedCluster.BlockAPIServer())
	ff.Cleanup(func() { _ = sharedCluster.UnblockAPIServer() })
	start := time.Now()
	if _, err := sharedCluster.Kubectl(ctx, "get", "--raw", "/readyz", "--request-timeout=5s"); err == nil {
		ff.Fatal("the API server still responds")
	}
	stopMonitors := monitorRules(ff.T, sharedCluster.Members[:2]...)
	cycledFlows, others := splitFlows(probes, func(p probeFlow) bool { return p.From.Node == cycled || p.To.Node == cycled })
	resetFlowCounters(probes)
	ff.killAgentAndAwaitMesh(killed)
	ff.cyclePower(ctx, cycled)
	resetFlowCounters(cycledFlows)
	ff.sleepUntil(ctx, "API away", start.Add(length))
	ff.checkNodeHasNoDatapath(cycled)
	ff.checkUninterrupted("API away", others)
	for _, p := range cycledFlows {
		if c := p.Stats(); c.Delivered > 0 {
			ff.Errorf("%s: %s: %d datagrams delivered to or from a node that has no agent", p.description, p.Flow, c.Delivered)
		}
	}
	restarted := time.Now()
	fixture.MustDo(ff, "bring the API server back", sharedCluster.UnblockAPIServer())
	ff.awaitRecovery(ctx, restarted, cycled)
	ff.checkUninterrupted("API away and back", others)
	changed, _ := stopMonitors()
	// Ignore the fast path chains, which the agent rewrites on every ruleset change to suspend and resume the fast
	// path.
	fastPath := regexp.MustCompile(` inet kith (fast_path|stamp_egress|stamp_ingress|forward_recheck|output_recheck) `)
	for node, changes := range changed {
		ff.checkOnlyPodIPsChanged(ctx, cycled, node, slices.DeleteFunc(changes, fastPath.MatchString))
	}
	for _, n := range sharedCluster.Members[:2] {
		// Traffic to the restarted node takes the lane that first has a session, and returns to the usual one later.
		fixture.Poller{Timeout: maxHealTime, Interval: time.Second}.Await(ff.T, n.Name+" has its previous peers", func() error {
			if was, is := before[n.Name].PeerConfigs(), ff.mustAgentStatus(n.Name).PeerConfigs(); !reflect.DeepEqual(was, is) {
				return fmt.Errorf("got %+v, want %+v", is, was)
			}
			return nil
		})
		for _, path := range ff.mustAgentStatus(n.Name).TunnelPaths {
			if path.Node != cycled && path.PeerRecreatedAt.After(start) {
				ff.Errorf("%s: the peer %s was recreated, want it unchanged", n.Name, path.Node)
			}
		}
	}
}

// killAgentAndAwaitMesh kills a node's agent, and waits until the next agent has joined the mesh using only its state
// on disk.
func (ff *flowFixture) killAgentAndAwaitMesh(node string) {
	ff.Helper()
	start := time.Now()
	ff.killAgent(node)
	for {
		r, err := sharedCluster.FetchAgentStatus(node)
		if err == nil && r.Started.After(start) && allMembersAlive(r) && len(r.Peers) == len(sharedCluster.Members)-1 {
			ff.Logf("%s: agent killed, the next one is in the mesh after %s without the API server; not ready because: %q", node,
				time.Since(start).Round(time.Millisecond), r.Reasons)
			return
		}
		if time.Since(start) > 2*waitTimeout {
			ff.Fatalf("%s: no new agent has joined the mesh: %+v (%v)", node, r, err)
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// cyclePower restarts a node, and waits until its kubelet is running.
func (ff *flowFixture) cyclePower(ctx context.Context, node string) {
	ff.Helper()
	fixture.MustDo(ff, "cycle power of "+node, sharedCluster.PowerCycle(node))
	for start := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		if pids, err := sharedCluster.Processes(node, "kubelet"); err == nil && len(pids) > 0 {
			break
		}
		if time.Since(start) > nodeRestartTimeout {
			ff.Fatalf("%s did not restart", node)
		}
	}
	root, err := sharedCluster.NodeRootDir(node)
	fixture.MustDo(ff, "find node", err)
	fixture.MustDo(ff, "watch pods", window.WatchPods(ctx, window.WatchedNode{Node: node, Root: root, Family: primaryFamily()}, ff.netnsIndex.add))
}

// checkNodeHasNoDatapath checks that a node that rebooted during an API server outage has no pods, no Kith interfaces
// and no agent. Its kubelet cannot start any pod without the API server.
func (ff *flowFixture) checkNodeHasNoDatapath(node string) {
	ff.Helper()
	for _, program := range []string{"kith-agent", "pause"} {
		pids, err := sharedCluster.Processes(node, program)
		fixture.MustDo(ff, "find processes", err)
		if len(pids) > 0 {
			ff.Errorf("%s: %d %s processes are running without the API server", node, len(pids), program)
		}
	}
	links, err := sharedCluster.ExecOutput(node, "ip", "-o", "link")
	fixture.MustDo(ff, "read links", err)
	if strings.Contains(links, "kith") {
		ff.Errorf("%s has links of Kith without an agent:\n%s", node, links)
	}
	ff.Logf("%s is up again without the API server: no agent, no pods, no mesh", node)
}

// awaitRecovery waits until all nodes are ready and all pods connect, including the new sandboxes on the restarted
// node.
func (ff *flowFixture) awaitRecovery(ctx context.Context, start time.Time, restarted string) {
	ff.Helper()
	ready := map[string]bool{}
	for len(ready) < len(sharedCluster.Members) {
		for _, n := range sharedCluster.Members {
			if r, err := sharedCluster.FetchAgentStatus(n.Name); !ready[n.Name] && err == nil && r.Ready && allMembersAlive(r) {
				ready[n.Name] = true
				ff.Logf("%s enforces and sees all others %s after the API server came back", n.Name, time.Since(start).Round(100*time.Millisecond))
			}
		}
		if time.Since(start) > nodeRestartTimeout {
			ff.Fatalf("%s after the API server came back only these are ready: %v", nodeRestartTimeout, ready)
		}
		time.Sleep(200 * time.Millisecond)
	}
	for role, peers := range ff.podsByRole {
		old := peers[restarted]
		name, namespace := ff.podNames[old], windowNamespace
		if role == "flip" {
			namespace = "window-flip"
		}
		peers[restarted] = ff.awaitNewSandbox(ctx, &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Name: name, Namespace: namespace}}, old)
		ff.podNames[peers[restarted]] = name
	}
	probes := ff.startFlowsBetweenAllNodes()
	defer stopFlows(probes)
	pods := ff.awaitAllowedDelivery(probes, nodeRestartTimeout)
	ff.Logf("all pairs of pods, those of the restarted node too, reach each other %s after the API server came back", pods.Sub(start).Round(100*time.Millisecond))
	ff.checkNoneDelivered(probes)
}

// awaitNewSandbox waits until a pod has a new network namespace, and returns it.
func (ff *flowFixture) awaitNewSandbox(ctx context.Context, p *corev1.Pod, old *window.Endpoint) *window.Endpoint {
	ff.Helper()
	for start := time.Now(); time.Since(start) < nodeRestartTimeout; time.Sleep(200 * time.Millisecond) {
		now, err := ff.client.CoreV1().Pods(p.Namespace).Get(ctx, p.Name, metav1.GetOptions{})
		fixture.MustDo(ff, "read pod", err)
		if a, err := netip.ParseAddr(now.Status.PodIP); err == nil {
			if e := ff.netnsIndex.lookup(a); e != nil && e.Node == old.Node && e.NetnsCreatedAt.After(old.IPAssignedAt) {
				return e
			}
		}
	}
	ff.Fatalf("pod %s did not come back", p.Name)
	return nil
}

// checkOnlyPodIPsChanged checks that every change to node's nftables table concerns a set element with the IP of a pod
// on restartedNode. In particular, no rule may have been removed.
func (ff *flowFixture) checkOnlyPodIPsChanged(ctx context.Context, restartedNode, node string, changes []string) {
	ff.Helper()
	var cidrs []netip.Prefix
	for _, text := range strings.Fields(kubectl(ctx, ff.T, "get", "node", restartedNode, "-o", "jsonpath={.spec.podCIDRs[*]}")) {
		cidrs = append(cidrs, netip.MustParsePrefix(text))
	}
	unexpected := slices.DeleteFunc(slices.Clone(changes), func(line string) bool {
		return strings.Contains(line, " element inet kith ") && containsIPIn(cidrs, line)
	})
	ff.Logf("%s: %d changes to the table, by addresses of %s: %d", node, len(changes), restartedNode, len(changes)-len(unexpected))
	if len(unexpected) > 0 {
		ff.Errorf("%s: got %d unrelated ruleset changes, want none; first: %q", node, len(unexpected), unexpected[0])
	}
}

// containsIPIn reports whether a line contains an IP in one of the prefixes.
func containsIPIn(prefixes []netip.Prefix, line string) bool {
	words := strings.FieldsFunc(line, func(r rune) bool { return !strings.ContainsRune("0123456789abcdef.:", r) })
	return slices.ContainsFunc(words, func(word string) bool {
		address, err := netip.ParseAddr(word)
		return err == nil && slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(address) })
	})
}

func memberSummary(r fixture.AgentStatus) string {
	var all []string
	for _, m := range r.Members {
		all = append(all, m.Node+" "+m.State)
	}
	return strings.Join(all, ", ")
}

// mustAgentStatus returns the status of a node's agent, and fails the test on error.
func (ff *flowFixture) mustAgentStatus(node string) fixture.AgentStatus {
	ff.Helper()
	r, err := sharedCluster.FetchAgentStatus(node)
	fixture.MustDo(ff, "ask "+node+"'s agent", err)
	return r
}
