//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/window"
)

var (
	podStartCount    = max(60, fixture.ScaledCount(60, 240)) // fewer pods would not reuse enough IPs
	agentKillCount   = fixture.ScaledCount(3, 50)
	labelChangeCount = 2 * fixture.ScaledCount(2, 25) // even, because every second change restores the label
	minIPReuses      = fixture.ShortOrFull(1, 50)

	podDeleteBatchSize         = fixture.ShortOrFull(20, 24)
	flowTimeAfterFirstDelivery = fixture.ShortOrFull(100*time.Millisecond, 300*time.Millisecond)
)

const (
	revocationRounds = 2
	windowNamespace  = "window"
	// maxPropagationDelay is how long a change may take to be enforced on a busy machine. A flow that the change denies
	// may pass for that long. The test logs the real delays.
	maxPropagationDelay = 2 * time.Second
)

// TestDeniedTrafficHasNoOpenWindowDuringClusterChanges sends one datagram per millisecond on many flows, from the
// moment each pod has a network, and checks that none is delivered against policy. Meanwhile pods start, agents are
// killed, labels change, IPs are reused, the API server stops, Kith is upgraded, and a namespace is deleted with its
// policies.
//
// A delivery is a violation if the flow was denied both before and after the event. If a change denies a previously
// allowed flow, a delivery is a violation if it was sent more than maxPropagationDelay after the API server
// acknowledged the change. For a new pod, the policies and labels in the API server apply from the moment its network
// namespace exists. A datagram that reaches a different pod because an IP was reused still counts for its original
// flow.
//
// The test also measures how soon allowed traffic passes after CNI ADD returns to the container runtime, using kernel
// timestamps. It reports when the first datagram arrived, and when the last lost datagram was sent. The two times
// differ by the path latency and the test's own scheduling delay. It also reports the first arrival relative to the end
// of the agent's part of ADD, which precedes ADD's return because chained plugins run afterward.
func TestDeniedTrafficHasNoOpenWindowDuringClusterChanges(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 40*time.Minute) // the test takes nine minutes on two idle cores
	defer cancel()
	w := newFlowFixture(ctx, t, time.Millisecond)
	t.Run("Starts", func(t *testing.T) { w.withT(t).checkPodStarts(ctx) })
	t.Run("Kills", func(t *testing.T) { w.withT(t).checkAgentKills(ctx) })
	t.Run("Flips", func(t *testing.T) { w.withT(t).checkLabelChanges(ctx) })
	t.Run("ConnectionsCut", func(t *testing.T) { w.withT(t).checkEstablishedConnections(ctx) })
	t.Run("APIAway", func(t *testing.T) { w.withT(t).checkAPIServerStopped(ctx) })
	t.Run("Upgrade", func(t *testing.T) { w.withT(t).checkRollingRestart(ctx) })
	t.Run("NamespaceEnds", func(t *testing.T) { w.withT(t).checkNamespaceDeletion(ctx) })
	t.Logf("interval between the datagrams of a flow: %s", w.sender.IntervalPercentiles())
}

// flowFixture holds long-lived pods of each role on each node, and runs probe flows between them.
type flowFixture struct {
	*testing.T
	client     kubernetes.Interface
	sender     *window.Sender
	netnsIndex *podNetnsIndex
	podsByRole map[string]map[string]*window.Endpoint // long-lived pods by role and node
	podNames   map[*window.Endpoint]string
	usedIPs    map[netip.Addr]bool
}

// podNetnsIndex maps each pod IP to the newest network namespace that has it.
type podNetnsIndex struct {
	mu        sync.Mutex
	byAddress map[netip.Addr]*window.Endpoint
	watchers  []chan *window.Endpoint
}

func (i *podNetnsIndex) add(end *window.Endpoint) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.byAddress[end.Address] = end
	for _, w := range i.watchers {
		w <- end
	}
}

func (i *podNetnsIndex) lookup(a netip.Addr) *window.Endpoint {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.byAddress[a]
}

// watch returns a channel of the pods discovered from now on. It replaces any earlier watcher.
func (i *podNetnsIndex) watch() <-chan *window.Endpoint {
	i.mu.Lock()
	defer i.mu.Unlock()
	c := make(chan *window.Endpoint, 1000)
	i.watchers = []chan *window.Endpoint{c}
	return c
}

// withT returns a copy of the fixture that reports to the subtest t.
func (ff *flowFixture) withT(t *testing.T) *flowFixture {
	c := *ff
	c.T = t
	return &c
}

// newFlowFixture creates the long-lived pods. period is the interval between the datagrams of a flow.
func newFlowFixture(ctx context.Context, t *testing.T, period time.Duration) *flowFixture {
	t.Helper()
	w := &flowFixture{T: t, sender: window.StartSender(ctx, period), netnsIndex: &podNetnsIndex{byAddress: map[netip.Addr]*window.Endpoint{}}, usedIPs: map[netip.Addr]bool{}, podNames: map[*window.Endpoint]string{}}
	config, err := clientcmd.BuildConfigFromFlags("", sharedCluster.Kubeconfig())
	fixture.MustDo(w, "read kubeconfig", err)
	config.QPS, config.Burst = 500, 500
	w.client, err = kubernetes.NewForConfig(config)
	fixture.MustDo(w, "make client", err)
	for _, n := range sharedCluster.Members {
		root, err := sharedCluster.NodeRootDir(n.Name)
		fixture.MustDo(w, "find node", err)
		fixture.MustDo(w, "watch pods", window.WatchPods(ctx, window.WatchedNode{Node: n.Name, Root: root, Family: primaryFamily()}, w.netnsIndex.add))
	}
	t.Cleanup(func() { discardNamespaces(t, windowNamespace, "window-flip", "window-end") })
	applyYAML(ctx, t, windowManifests)
	waitServiceAccounts(ctx, t, windowNamespace, "window-flip")
	w.podsByRole = w.createLongLivedPods(ctx)
	return w
}

// primaryFamily returns the address family of the nodes' first IPs.
func primaryFamily() int {
	if sharedCluster.Stack == cluster.DualIPv6 {
		return unix.AF_INET6
	}
	return unix.AF_INET
}

// windowManifests defines the policies by pod role:
//   - target accepts from friend, and may send to friend, guarded and server.
//   - guarded accepts from friend.
//   - server accepts from target.
//   - zoned accepts from namespaces labeled zone=inside.
//   - friend and foe are not isolated.
const windowManifests = `
apiVersion: v1
kind: Namespace
metadata: {name: window}
---
apiVersion: v1
kind: Namespace
metadata: {name: window-flip, labels: {zone: inside}}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: target, namespace: window}
spec:
  podSelector: {matchLabels: {role: target}}
  policyTypes: [Ingress, Egress]
  ingress: [{from: [{podSelector: {matchLabels: {role: friend}}}]}]
  egress: [{to: [{podSelector: {matchExpressions: [{key: role, operator: In, values: [friend, guarded, server]}]}}]}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: guarded, namespace: window}
spec:
  podSelector: {matchLabels: {role: guarded}}
  ingress: [{from: [{podSelector: {matchLabels: {role: friend}}}]}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: server, namespace: window}
spec:
  podSelector: {matchLabels: {role: server}}
  ingress: [{from: [{podSelector: {matchLabels: {role: target}}}]}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: zoned, namespace: window}
spec:
  podSelector: {matchLabels: {role: zoned}}
  ingress: [{from: [{namespaceSelector: {matchLabels: {zone: inside}}}]}]
---
`

// createLongLivedPods creates a pod of each role on each node.
func (ff *flowFixture) createLongLivedPods(ctx context.Context) map[string]map[string]*window.Endpoint {
	ff.Helper()
	peers := map[string]map[string]*window.Endpoint{}
	var created []*corev1.Pod
	for _, role := range []string{"friend", "foe", "guarded", "server", "zoned", "target"} {
		peers[role] = map[string]*window.Endpoint{}
		for _, n := range sharedCluster.Members {
			created = append(created, ff.createPod(ctx, windowNamespace, role, n.Name))
		}
	}
	peers["flip"] = map[string]*window.Endpoint{}
	for _, n := range sharedCluster.Members {
		created = append(created, ff.createPod(ctx, "window-flip", "flip", n.Name))
	}
	for _, p := range created {
		e := ff.awaitPodNetns(ctx, p)
		peers[p.Labels["role"]][p.Spec.NodeName], ff.podNames[e] = e, p.Name
	}
	return peers
}

// createPod creates a pause pod, which provides only a network namespace.
func (ff *flowFixture) createPod(ctx context.Context, namespace, role, node string) *corev1.Pod {
	ff.Helper()
	now := int64(0)
	p := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{GenerateName: role + "-", Namespace: namespace, Labels: map[string]string{"role": role}},
		Spec: corev1.PodSpec{
			NodeName: node, TerminationGracePeriodSeconds: &now,
			Tolerations: []corev1.Toleration{{Operator: corev1.TolerationOpExists}},
			Containers:  []corev1.Container{{Name: "pause", Image: artifacts.PauseImage}},
		},
	}
	if role == "ending" {
		// This pod ignores SIGTERM, so it runs until its grace period expires.
		*p.Spec.TerminationGracePeriodSeconds = 5
		p.Spec.Containers[0] = corev1.Container{Name: "shell", Image: artifacts.BusyboxImage, Command: []string{"sh", "-c", "trap '' TERM; sleep 3600"}}
	}
	p, err := ff.client.CoreV1().Pods(namespace).Create(ctx, p, metav1.CreateOptions{})
	fixture.MustDo(ff, "make pod", err)
	return p
}

// awaitPodNetns waits until the API server has a pod's IP, and returns the pod's network namespace.
func (ff *flowFixture) awaitPodNetns(ctx context.Context, p *corev1.Pod) *window.Endpoint {
	ff.Helper()
	for {
		now, err := ff.client.CoreV1().Pods(p.Namespace).Get(ctx, p.Name, metav1.GetOptions{})
		fixture.MustDo(ff, "read pod", err)
		if a, err := netip.ParseAddr(now.Status.PodIP); err == nil {
			if e := ff.netnsIndex.lookup(a); e != nil {
				return e
			}
		}
		time.Sleep(200 * time.Millisecond)
	}
}

// probeFlow is a flow between two pods, and whether policy allows it.
type probeFlow struct {
	*window.Flow
	description string
	allowed     bool
}

func (ff *flowFixture) startFlow(from, to *window.Endpoint, kind string, allowed bool) probeFlow {
	ff.Helper()
	f, err := ff.sender.StartUDPFlow(from, to)
	fixture.MustDo(ff, "start flow", err)
	return probeFlow{f, kind, allowed}
}

// startTargetFlows starts the allowed and denied flows between a target pod and the long-lived pods of one node.
func (ff *flowFixture) startTargetFlows(target *window.Endpoint, node string) []probeFlow {
	ff.Helper()
	where := "remote"
	if target.Node == node {
		where = "local"
	}
	peer := func(role string) *window.Endpoint { return ff.podsByRole[role][node] }
	return []probeFlow{
		ff.startFlow(peer("friend"), target, "friend → target, "+where, true),
		ff.startFlow(target, peer("friend"), "target → friend, "+where, true),
		ff.startFlow(target, peer("server"), "target → server, "+where, true),
		ff.startFlow(peer("foe"), target, "foe → target, "+where, false),
		ff.startFlow(target, peer("foe"), "target → foe, "+where, false),
		ff.startFlow(target, peer("guarded"), "target → guarded, "+where, false),
	}
}

// checkNoneDelivered fails the test for each denied flow that delivered a datagram. It returns the total number of
// datagrams sent on the denied flows that delivered none.
func (ff *flowFixture) checkNoneDelivered(probes []probeFlow) (tried int) {
	ff.Helper()
	for _, p := range probes {
		c := p.Stats()
		switch {
		case p.allowed:
		case c.Delivered > 0:
			ff.Errorf("%s: %d of %d denied datagrams delivered, %s: the first %s after its pod had an address", p.description,
				c.Delivered, c.Sent, p.Flow, c.FirstArrival.Sub(laterOf(p.From.IPAssignedAt, p.To.IPAssignedAt)).Round(time.Millisecond))
		default:
			tried += c.Sent
		}
	}
	return tried
}

func laterOf(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

func stopFlows(probes []probeFlow) {
	for _, p := range probes {
		p.Stop()
	}
}

// startedPod is a newly started pod and its flows.
type startedPod struct {
	pod           string
	netns         *window.Endpoint
	probeFlows    []probeFlow
	addReturnedAt time.Time // when CNI ADD returned to the container runtime
}

func (s startedPod) allAllowedDelivered() bool {
	for _, p := range s.probeFlows {
		if p.allowed && p.Stats().Delivered == 0 {
			return false
		}
	}
	return true
}

// checkPodStarts starts pods one at a time, because concurrent starts would overload a small machine and distort the
// measurement. It deletes them in batches, so that the node's few IPs are reused.
func (ff *flowFixture) checkPodStarts(ctx context.Context) {
	var all []startedPod
	tried, reused := 0, 0
	for n := range podStartCount {
		s := ff.startPodWithFlows(ctx, n)
		if ff.usedIPs[s.netns.Address] {
			reused++
		}
		ff.usedIPs[s.netns.Address] = true
		tried += ff.checkNoneDelivered(s.probeFlows)
		fixture.MustDo(ff, "leave pod", s.netns.Close())
		all = append(all, s)
		if len(all)%podDeleteBatchSize == 0 {
			// Without a grace period, the teardown overlaps the next starts. The last batch has one, so that its deletion
			// waits for the node: a runtime that is stopping many pods delays the next subtest's restarts.
			gracePeriod := 0
			if len(all)+podDeleteBatchSize > podStartCount {
				gracePeriod = 1
			}
			ff.deletePods(ctx, all[len(all)-podDeleteBatchSize:], gracePeriod)
			ff.Logf("%d of %d pods started", len(all), podStartCount)
		}
	}
	ff.Logf("%d pods started, %d IPs reused, %d denied datagrams tried", podStartCount, reused, tried)
	if primaryFamily() == unix.AF_INET6 {
		ff.Logf("IP reuse is not tested, because a node's IPv6 range is too large")
	} else if reused < minIPReuses {
		ff.Errorf("got %d reused IPs, want at least %d", reused, minIPReuses)
	}
	ff.logFirstDeliveryLatency(all)
}

// deletePods deletes the pods and waits until the API server no longer has them. With a grace period of 0 seconds, that
// is before the node has stopped them.
func (ff *flowFixture) deletePods(ctx context.Context, pods []startedPod, gracePeriod int) {
	ff.Helper()
	args := []string{"-n", windowNamespace, "delete", "pod", "--timeout=600s"}
	if gracePeriod > 0 {
		args = append(args, fmt.Sprint("--grace-period=", gracePeriod))
	}
	for _, s := range pods {
		args = append(args, s.pod)
	}
	_, err := sharedCluster.Kubectl(ctx, args...)
	fixture.MustDo(ff, "delete pods", err)
}

// startPodWithFlows creates the n-th pod, on the nodes in turn, and starts the pod's flows as soon as its network
// namespace appears. The flows run until every allowed flow has delivered, plus flowTimeAfterFirstDelivery. Every third
// pod's peers are on the pod's own node.
func (ff *flowFixture) startPodWithFlows(ctx context.Context, n int) startedPod {
	ff.Helper()
	node := func(i int) string { return sharedCluster.Members[i%len(sharedCluster.Members)].Name }
	found := ff.netnsIndex.watch()
	// A short run creates few pods, so it puts them all on one node to make that node reuse IPs.
	pod := ff.createPod(ctx, windowNamespace, "target", node(fixture.ShortOrFull(1, n)))
	select {
	case e := <-found:
		s := startedPod{pod: pod.Name, netns: e, probeFlows: ff.startTargetFlows(e, node(n+n/len(sharedCluster.Members)))}
		for end := time.Now().Add(waitTimeout); time.Now().Before(end) && !s.allAllowedDelivered(); {
			time.Sleep(10 * time.Millisecond)
		}
		time.Sleep(flowTimeAfterFirstDelivery)
		stopFlows(s.probeFlows)
		var err error
		s.addReturnedAt, err = e.AwaitCNIAdd(ctx)
		fixture.MustDo(ff, "learn when ADD returned", err)
		return s
	case <-time.After(2 * waitTimeout):
		ff.Fatalf("pod %s has no network after %s", pod.Name, 2*waitTimeout)
		return startedPod{}
	}
}

// logFirstDeliveryLatency logs how long after CNI ADD each allowed flow delivered its first datagram, and how long
// after ADD it sent the last datagram that was lost.
func (ff *flowFixture) logFirstDeliveryLatency(pods []startedPod) {
	ff.Helper()
	answered := ff.cniAddDoneTimes()
	first, lost := map[string][]time.Duration{}, map[string][]time.Duration{}
	var early, chain []time.Duration
	for _, s := range pods {
		at, ok := answered[s.pod]
		if !ok {
			ff.Errorf("no agent recorded the time of ADD for pod %s", s.pod)
		}
		chain = append(chain, s.addReturnedAt.Sub(at))
		for _, p := range s.probeFlows {
			c := p.Stats()
			switch {
			case !p.allowed:
			case c.Delivered == 0:
				ff.Errorf("%s: %s: no allowed datagram arrived", p.description, p.Flow)
			default:
				early = append(early, max(0, c.FirstArrival.Sub(at)))
				for _, kind := range []string{p.description, "all"} {
					first[kind] = append(first[kind], max(0, c.FirstArrival.Sub(s.addReturnedAt)))
					lost[kind] = append(lost[kind], max(0, c.LastEarlyLoss.Sub(s.addReturnedAt)))
				}
			}
		}
	}
	for _, kind := range slices.Sorted(maps.Keys(first)) {
		ff.Logf("first allowed datagram after ADD returned, %s: %s; the last lost before: %s", kind, window.PercentilesOf(first[kind]), window.PercentilesOf(lost[kind]))
	}
	ff.Logf("first allowed datagram after the agent had done its part of ADD: %s; ADD returned later by %s", window.PercentilesOf(early), window.PercentilesOf(chain))
}

// cniAddDoneTimes returns when the agents finished their part of CNI ADD, by pod name.
func (ff *flowFixture) cniAddDoneTimes() map[string]time.Time {
	ff.Helper()
	all := map[string]time.Time{}
	for _, n := range sharedCluster.Members {
		root, err := sharedCluster.NodeRootDir(n.Name)
		fixture.MustDo(ff, "find node", err)
		times, err := window.AttachTimes(root, windowNamespace)
		fixture.MustDo(ff, "read when agents answered", err)
		maps.Copy(all, times)
	}
	return all
}

// startAllTargetFlows starts the flows of every long-lived target pod, with peers on its own node and on one other.
func (ff *flowFixture) startAllTargetFlows() []probeFlow {
	ff.Helper()
	var probes []probeFlow
	for i, n := range sharedCluster.Members {
		target := ff.podsByRole["target"][n.Name]
		probes = append(probes, ff.startTargetFlows(target, n.Name)...)
		probes = append(probes, ff.startTargetFlows(target, sharedCluster.Members[(i+1)%len(sharedCluster.Members)].Name)...)
	}
	return probes
}

// checkFlowsDuring runs the long-lived pods' flows during an event. No denied flow may deliver, and every allowed flow
// must still work afterward.
func (ff *flowFixture) checkFlowsDuring(event func()) {
	ff.Helper()
	probes := ff.startAllTargetFlows()
	defer stopFlows(probes)
	time.Sleep(time.Second)
	for _, p := range probes {
		p.ResetStats(time.Now())
	}
	event()
	tried := ff.checkNoneDelivered(probes)
	sent, lost, gap := 0, 0, time.Duration(0)
	for _, p := range probes {
		if c := p.Stats(); p.allowed {
			sent, lost, gap = sent+c.Sent, lost+c.Sent-c.Delivered, max(gap, c.LongestGap)
		}
		p.ResetStats(time.Now())
	}
	ff.Logf("%d denied datagrams tried; %d of %d allowed ones lost, longest gap %s", tried, lost, sent, gap.Round(time.Millisecond))
	for _, p := range probes {
		for start := time.Now(); p.allowed && p.Stats().Delivered == 0; time.Sleep(10 * time.Millisecond) {
			if time.Since(start) > waitTimeout {
				ff.Errorf("%s: %s: an allowed flow has stopped", p.description, p.Flow)
				break
			}
		}
	}
	ff.checkNoneDelivered(probes)
}

func (ff *flowFixture) checkAgentKills(ctx context.Context) {
	ff.checkFlowsDuring(func() {
		killed, random := 0, rand.New(rand.NewPCG(uint64(fixture.Seed()), 0))
		for killed < agentKillCount {
			for _, n := range sharedCluster.Members {
				ff.killAgent(n.Name)
				killed++
			}
			// Vary the point in the agent's startup at which it is killed.
			time.Sleep(time.Duration(random.IntN(2000)) * time.Millisecond)
		}
		ff.Logf("%d agents killed", killed)
	})
	ff.awaitAgentsReady(ctx)
}

// killAgent kills a node's agent and waits for it to exit. If no agent is running, it waits for the next one.
func (ff *flowFixture) killAgent(node string) {
	ff.Helper()
	for start := time.Now(); time.Since(start) < nodeRestartTimeout; time.Sleep(50 * time.Millisecond) {
		pids, err := sharedCluster.Processes(node, "kith-agent")
		fixture.MustDo(ff, "find agent", err)
		if len(pids) == 0 || sharedCluster.Kill(node, "kith-agent") != nil {
			continue
		}
		for killed := time.Now(); time.Since(killed) < waitTimeout; time.Sleep(10 * time.Millisecond) {
			if now, err := sharedCluster.Processes(node, "kith-agent"); err == nil && !slices.Contains(now, pids[0]) {
				return
			}
		}
		ff.Fatalf("the agent on %s has not exited %s after SIGKILL", node, waitTimeout)
	}
	ff.Fatalf("the kubelet on %s has not started an agent within %s", node, nodeRestartTimeout)
}

// awaitAgentsReady waits for all agents. It queries them directly first, because the API server may still show a killed
// agent as ready.
func (ff *flowFixture) awaitAgentsReady(ctx context.Context) {
	ff.Helper()
	for _, n := range sharedCluster.Members {
		for start := time.Now(); ; time.Sleep(100 * time.Millisecond) {
			r, err := sharedCluster.FetchAgentStatus(n.Name)
			if err == nil && r.Ready {
				break
			}
			if time.Since(start) > nodeRestartTimeout {
				ff.Fatalf("%s: the agent is not ready: %q (%v)", n.Name, r.Reasons, err)
			}
		}
	}
	_, err := sharedCluster.Kubectl(ctx, "-n", "kith-system", "rollout", "status", "daemonset/kith", "--timeout=600s")
	fixture.MustDo(ff, "wait for agents", err)
}

// checkLabelChanges changes the labels of senders or of their namespace, and measures when the receivers' nodes enforce
// each change.
func (ff *flowFixture) checkLabelChanges(ctx context.Context) {
	var closing, opening []time.Duration
	for i := range labelChangeCount {
		allow := i%2 == 1
		flips, never := ff.startLabelFlows(i)
		for _, p := range flips {
			p.allowed = !allow
			ff.awaitFlowState(p, !allow)
		}
		ff.flipLabel(ctx, i, allow)
		answered := time.Now()
		for _, p := range flips {
			p.ResetStats(answered)
		}
		for _, p := range flips {
			ff.awaitFlowState(p, allow)
			c := p.Stats()
			if allow {
				opening = append(opening, c.FirstArrival.Sub(answered))
			} else if elapsed := max(0, c.LastDeliveredSentAt.Sub(answered)); c.Delivered == 0 {
				closing = append(closing, 0)
			} else if closing = append(closing, elapsed); elapsed > maxPropagationDelay {
				ff.Errorf("%s: denied datagrams were delivered until %s after the change", p.Flow, elapsed)
			}
		}
		ff.checkNoneDelivered(never)
		stopFlows(append(flips, never...))
	}
	ff.Logf("%d label changes: newly denied flows stopped after %s", labelChangeCount, window.PercentilesOf(closing))
	ff.Logf("%d label changes: newly allowed flows passed after %s", labelChangeCount, window.PercentilesOf(opening))
}

// startLabelFlows starts two kinds of flows: flips, whose verdict the i-th label change reverses, and never, which stay
// denied. Each kind has one receiver on the sender's node and one on another node.
func (ff *flowFixture) startLabelFlows(i int) (flips, never []probeFlow) {
	ff.Helper()
	node, otherNode := sharedCluster.Members[i/2%len(sharedCluster.Members)].Name, sharedCluster.Members[(i/2+1)%len(sharedCluster.Members)].Name
	sender, receiver := ff.podsByRole["friend"], "guarded"
	if i%4 >= 2 {
		sender, receiver = ff.podsByRole["flip"], "zoned"
	}
	flowsTo := func(role string) []probeFlow {
		return []probeFlow{
			ff.startFlow(sender[node], ff.podsByRole[role][node], role, false),
			ff.startFlow(sender[node], ff.podsByRole[role][otherNode], role, false),
		}
	}
	return flowsTo(receiver), flowsTo("server")
}

// flipLabel applies the i-th label change, which allows or denies the test's flows. Changes 0 and 1 relabel a pod,
// changes 2 and 3 relabel a namespace, and so on.
func (ff *flowFixture) flipLabel(ctx context.Context, i int, allow bool) {
	ff.Helper()
	if i%4 >= 2 {
		zone := map[bool]string{true: "inside", false: "outside"}[allow]
		_, err := ff.client.CoreV1().Namespaces().Patch(ctx, "window-flip", types.MergePatchType,
			fmt.Appendf(nil, `{"metadata":{"labels":{"zone":%q}}}`, zone), metav1.PatchOptions{})
		fixture.MustDo(ff, "label namespace", err)
		return
	}
	role := map[bool]string{true: "friend", false: "stranger"}[allow]
	ff.setRole(ctx, ff.podNames[ff.podsByRole["friend"][sharedCluster.Members[i/2%len(sharedCluster.Members)].Name]], role)
}

// setRole changes the role label of a long-lived pod.
func (ff *flowFixture) setRole(ctx context.Context, pod, role string) {
	ff.Helper()
	_, err := ff.client.CoreV1().Pods(windowNamespace).Patch(ctx, pod, types.MergePatchType,
		fmt.Appendf(nil, `{"metadata":{"labels":{"role":%q}}}`, role), metav1.PatchOptions{})
	fixture.MustDo(ff, "label pod", err)
}

// awaitFlowState waits until a flow delivers or, if passes is false, until it has delivered nothing for 300 ms.
func (ff *flowFixture) awaitFlowState(p probeFlow, passes bool) {
	ff.Helper()
	const quiet = 300 * time.Millisecond
	start := time.Now()
	for time.Since(start) < waitTimeout {
		c := p.Stats()
		if passes && c.Delivered > 0 {
			return
		}
		if since := laterOf(start, c.LastDeliveredSentAt); !passes && time.Since(since) > quiet {
			return
		}
		time.Sleep(5 * time.Millisecond)
	}
	ff.Errorf("%s: passes %v after %s, want %v", p.Flow, !passes, waitTimeout, passes)
}

// checkAPIServerStopped suspends the API server for a while, and kills all agents meanwhile.
func (ff *flowFixture) checkAPIServerStopped(ctx context.Context) {
	fixture.SkipUnlessFull(ff.T, "repeats the API server outage of TestPolicyStaysEnforcedDuringOutages")
	ff.checkFlowsDuring(func() {
		control := sharedCluster.Members[0].Name
		fixture.MustDo(ff, "stop API server", sharedCluster.Signal(control, "kube-apiserver", unix.SIGSTOP))
		defer func() {
			fixture.MustDo(ff, "continue API server", sharedCluster.Signal(control, "kube-apiserver", unix.SIGCONT))
		}()
		for _, n := range sharedCluster.Members {
			ff.killAgent(n.Name)
		}
		time.Sleep(8 * time.Second)
	})
	ff.awaitAgentsReady(ctx)
}

func (ff *flowFixture) checkRollingRestart(ctx context.Context) {
	fixture.SkipUnlessFull(ff.T, "repeats the rolling restart of the upgrade stage")
	ff.checkFlowsDuring(func() {
		_, err := sharedCluster.Kubectl(ctx, "-n", "kith-system", "rollout", "restart", "daemonset/kith")
		fixture.MustDo(ff, "restart agents", err)
		ff.awaitAgentsReady(ctx)
	})
}

// checkNamespaceDeletion deletes a namespace whose pods terminate slowly. Its policies must stay enforced until the
// pods are gone.
func (ff *flowFixture) checkNamespaceDeletion(ctx context.Context) {
	fixture.MustDo(ff, "make namespace", sharedCluster.Apply(ctx, deletedNamespaceManifests))
	waitServiceAccounts(ctx, ff.T, "window-end")
	for _, n := range sharedCluster.Members {
		p := ff.createPod(ctx, "window-end", "ending", n.Name)
		e := ff.awaitPodNetns(ctx, p)
		foe := ff.startFlow(ff.podsByRole["foe"][sharedCluster.Members[0].Name], e, "foe → ending", false)
		out := ff.startFlow(e, ff.podsByRole["foe"][sharedCluster.Members[0].Name], "ending → foe", false)
		defer func() { ff.checkNoneDelivered([]probeFlow{foe, out}); stopFlows([]probeFlow{foe, out}) }()
	}
	time.Sleep(time.Second)
	_, err := sharedCluster.Kubectl(ctx, "delete", "namespace", "window-end", "--timeout=600s")
	fixture.MustDo(ff, "delete namespace", err)
	time.Sleep(time.Second)
}

const deletedNamespaceManifests = `
apiVersion: v1
kind: Namespace
metadata: {name: window-end}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: closed, namespace: window-end}
spec: {podSelector: {}, policyTypes: [Ingress, Egress]}
---
`
