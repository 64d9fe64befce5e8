//go:build kernel

package agent

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/wireguard"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/ruleset"
)

const (
	tunnelPodNamespace = "bench"
	streamPort         = 5201
	benchPolicyCount   = 1000
	roundsPerIteration = 10 // rounds of each configuration in one benchmark iteration
	warmUpDuration     = 300 * time.Millisecond
	roundDuration      = time.Second
)

// BenchmarkTunnelPolicy measures one TCP stream from pod to pod through the tunnel. It alternates between three
// configurations: no rules (plain), conntrack only, as on every node with kube-proxy (tracked), and 1,000 policies
// (policy).
//
// CPU seconds are those of wireguard-go and of this process, which runs both pods. Machine CPU seconds cover the whole
// machine, and are the only figure that includes kernel threads. The "kept" metrics are medians of the ratios between
// adjacent rounds, because a machine's speed drifts. Packet sizes are measured at the sending node's tunnel and at the
// receiving pod. One packet holds many TCP segments unless something on the path segments it.
func BenchmarkTunnelPolicy(b *testing.B) {
	mode := wireGuardMode(b)
	b.Run(string(mode), func(b *testing.B) {
		t := newTunnelLab(b, mode)
		received := t.startReceiver()
		rules := t.policyRulesets()
		t.requireRulesBlockOtherPort(rules)
		var plain, tracked, policed []roundResult
		for b.Loop() {
			for i := range roundsPerIteration {
				// Rotate the order, so that drift affects all configurations equally.
				for kind := range 3 {
					switch (i + kind) % 3 {
					case 0:
						plain = append(plain, t.measureRound(received, [2]ruleset.Ruleset{}))
					case 1:
						t.enableConntrack()
						tracked = append(tracked, t.measureRound(received, [2]ruleset.Ruleset{}))
						t.disableConntrack()
					case 2:
						policed = append(policed, t.measureRound(received, rules))
					}
				}
			}
		}
		t.reportMetrics(b, plain, tracked, policed)
	})
}

// policyRulesets returns the rulesets that the two agents would load. Every policy selects both pods in both
// directions.
func (t *tunnelLab) policyRulesets() (out [2]ruleset.Ruleset) {
	const otherAppCount, otherPodCount = 50, 500
	everything := labels.Everything()
	var policies []policy.Policy
	for i := range benchPolicyCount {
		app, port := fmt.Sprintf("crowd%d", i%otherAppCount), uint16(10000+i)
		if i == 0 {
			app, port = "tunnel", streamPort
		}
		peer := policy.Peer{OwnNamespace: true, Pods: labels.SelectorFromSet(labels.Set{"app": app})}
		rules := policy.Rules{{Peers: []policy.Peer{peer}, Ports: []policy.Port{{Protocol: identity.TCP, First: port, Last: port}}}}
		policies = append(policies, policy.Policy{
			Namespace: tunnelPodNamespace, Name: fmt.Sprintf("policy%d", i), Subject: everything, Ingress: &rules, Egress: &rules,
		})
	}
	nodes := []overlay.Node{t.nodes[0].apiNode, t.nodes[1].apiNode, {Name: "crowd", PodCIDRs: kithtest.Prefixes("10.245.0.0/16")}}
	var pods []identity.Pod
	for _, n := range t.nodes {
		pods = append(pods, tunnelPod(n.apiNode.Name, "tunnel", n.attachment.Addresses...))
	}
	for i := range otherPodCount {
		name := fmt.Sprintf("crowd%d", i)
		pods = append(pods, tunnelPod(name, fmt.Sprintf("crowd%d", i%otherAppCount), netip.AddrFrom4([4]byte{10, 245, byte(i >> 8), byte(i)})))
	}
	for i, n := range t.nodes {
		out[i] = compiletest.Compile(compiletest.Input{
			Pods: pods, Namespaces: []identity.Namespace{{Name: tunnelPodNamespace}}, Policies: policies,
			Attachments: []compile.Attachment{enforce.ConvertAttachment(n.attachment)}, Network: compilerNetwork(n.apiNode.Name, nodes, nil),
		})
	}
	return out
}

func tunnelPod(name, app string, addresses ...netip.Addr) identity.Pod {
	return identity.Pod{
		Namespace: tunnelPodNamespace, Name: name, UID: name, Labels: map[string]string{"app": app}, Addresses: addresses,
	}
}

// requireRulesBlockOtherPort checks that the rules really filter traffic between the pods: a connection to a closed
// port must be refused without the rules, and be dropped with them.
func (t *tunnelLab) requireRulesBlockOtherPort(rules [2]ruleset.Ruleset) {
	t.Helper()
	t.loadRulesets([2]ruleset.Ruleset{})
	if _, err := t.dialPod(streamPort+1, tunnelTimeout); !isRefused(err) {
		t.Fatalf("without rules: got %v, want connection refused", err)
	}
	t.loadRulesets(rules)
	if _, err := t.dialPod(streamPort+1, time.Second); err == nil || isRefused(err) {
		t.Fatalf("the rules let a connection pass that no policy allows: %v", err)
	}
}

func isRefused(err error) bool {
	return err != nil && strings.Contains(err.Error(), syscall.ECONNREFUSED.Error())
}

// enableConntrack makes both nodes track connections, by adding a table that reads the conntrack state and has no
// verdicts.
func (t *tunnelLab) enableConntrack() {
	t.Helper()
	t.editNftables(func(c *nftables.Conn) {
		table := c.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "tracking"})
		chain := c.AddChain(&nftables.Chain{
			Name: "all", Table: table, Type: nftables.ChainTypeFilter, Hooknum: nftables.ChainHookForward, Priority: nftables.ChainPriorityFilter,
		})
		c.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: []expr.Any{&expr.Ct{Register: 1, Key: expr.CtKeySTATE}}})
	})
}

func (t *tunnelLab) disableConntrack() {
	t.Helper()
	t.editNftables(func(c *nftables.Conn) {
		c.DelTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "tracking"})
	})
}

func (t *tunnelLab) editNftables(change func(*nftables.Conn)) {
	t.Helper()
	for _, n := range t.nodes {
		conn, err := nftables.New(nftables.WithNetNSFd(n.fd))
		mustDo(t.TB, "open netfilter", err)
		change(conn)
		mustDo(t.TB, "change the conntrack table's rules", conn.Flush())
	}
}

func (t *tunnelLab) loadRulesets(rules [2]ruleset.Ruleset) {
	t.Helper()
	for i, n := range t.nodes {
		mustDo(t.TB, "load rules", n.loadRuleset(t.Context(), rules[i]))
	}
}

func (t *tunnelLab) dialPod(port uint16, limit time.Duration) (conn net.Conn, err error) {
	to := netip.AddrPortFrom(t.nodes[1].attachment.Addresses[0], port)
	err = t.nodes[0].pod.do(func() (err error) {
		conn, err = (&net.Dialer{Timeout: limit}).Dial("tcp", to.String())
		return err
	})
	return conn, err
}

// startReceiver accepts connections in the second node's pod, and returns a counter of the bytes received.
func (t *tunnelLab) startReceiver() *atomic.Int64 {
	t.Helper()
	var listener net.Listener
	mustDo(t.TB, "listen", t.nodes[1].pod.do(func() (err error) {
		listener, err = net.Listen("tcp", netip.AddrPortFrom(t.nodes[1].attachment.Addresses[0], streamPort).String())
		return err
	}))
	t.Cleanup(func() { listener.Close() })
	received := new(atomic.Int64)
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			go countAndDiscard(conn, received)
		}
	}()
	return received
}

func countAndDiscard(conn net.Conn, received *atomic.Int64) {
	defer conn.Close()
	buf := make([]byte, 256<<10)
	for {
		n, err := conn.Read(buf)
		received.Add(int64(n))
		if err != nil {
			return
		}
	}
}

// roundResult is the measurement of one round: throughput, CPU seconds per GB transferred, and average packet sizes in
// bytes.
type roundResult struct{ gbitsPerSecond, processCPU, machineCPU, sentPacketSize, receivedPacketSize float64 }

// measureRound loads the rules, and measures a TCP stream for roundDuration.
func (t *tunnelLab) measureRound(received *atomic.Int64, rules [2]ruleset.Ruleset) roundResult {
	t.Helper()
	t.loadRulesets(rules)
	conn, err := t.dialPod(streamPort, tunnelTimeout)
	mustDo(t.TB, "open the stream", err)
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		chunk := make([]byte, 128<<10)
		for {
			if _, err := conn.Write(chunk); err != nil {
				return
			}
		}
	}()
	time.Sleep(warmUpDuration)
	before := t.readUsage(received)
	time.Sleep(roundDuration)
	after := t.readUsage(received)
	// Reset the connection, so that data in flight does not count toward the next round.
	conn.(*net.TCPConn).SetLinger(0)
	conn.Close()
	<-sent
	bytes := float64(after.bytes - before.bytes)
	if bytes == 0 {
		t.Fatal("nothing arrived")
	}
	return roundResult{
		gbitsPerSecond:     8 * bytes / float64(after.at.Sub(before.at).Nanoseconds()),
		processCPU:         (after.processCPU - before.processCPU).Seconds() / (bytes / 1e9),
		machineCPU:         (after.machineCPU - before.machineCPU).Seconds() / (bytes / 1e9),
		sentPacketSize:     after.tunnelSent.avgPacketSize(before.tunnelSent),
		receivedPacketSize: after.podDelivered.avgPacketSize(before.podDelivered),
	}
}

// usageSnapshot holds the cumulative CPU time and traffic at one instant.
type usageSnapshot struct {
	at                     time.Time
	bytes                  int64
	processCPU, machineCPU time.Duration
	tunnelSent             txCounters // sent by the first node's tunnel
	podDelivered           txCounters // delivered to the second node's pod
}

// txCounters are the transmit counters of an interface.
type txCounters struct{ bytes, packets uint64 }

// avgPacketSize returns the average size in bytes of the packets sent since the counters had the values in before.
func (t txCounters) avgPacketSize(before txCounters) float64 {
	return float64(t.bytes-before.bytes) / float64(max(t.packets-before.packets, 1))
}

// readTxCounters sums the transmit counters of the named interfaces of a node.
func (n *tunnelNode) readTxCounters(b testing.TB, names ...string) (sum txCounters) {
	b.Helper()
	mustDo(b, "read transmit counters", n.do(func() error {
		for _, name := range names {
			link, err := netlink.LinkByName(name)
			if err != nil {
				return err
			}
			sum.bytes, sum.packets = sum.bytes+link.Attrs().Statistics.TxBytes, sum.packets+link.Attrs().Statistics.TxPackets
		}
		return nil
	}))
	return sum
}

// clockTick is the unit of CPU time in /proc (USER_HZ), on every architecture that Go supports.
const clockTick = 10 * time.Millisecond

func (t *tunnelLab) readUsage(received *atomic.Int64) usageSnapshot {
	t.Helper()
	u := usageSnapshot{at: time.Now(), bytes: received.Load()}
	u.tunnelSent, u.podDelivered = t.nodes[0].readTxCounters(t.TB, compile.Devices[:]...), t.nodes[1].readTxCounters(t.TB, t.nodes[1].attachment.HostInterface)
	var self unix.Rusage
	mustDo(t.TB, "read the process's CPU time", unix.Getrusage(unix.RUSAGE_SELF, &self))
	u.processCPU = time.Duration(self.Utime.Nano() + self.Stime.Nano())
	for _, n := range t.nodes {
		if n.wireGuardPID == 0 {
			continue
		}
		stat := readText(t.TB, fmt.Sprintf("/proc/%d/stat", n.wireGuardPID))
		fields := strings.Fields(stat[strings.LastIndexByte(stat, ')')+1:])
		u.processCPU += time.Duration(mustParseInt(t.TB, fields[11])+mustParseInt(t.TB, fields[12])) * clockTick
	}
	line, _, _ := strings.Cut(readText(t.TB, "/proc/stat"), "\n")
	const idle, ioWait, guest = 3, 4, 8
	for i, field := range strings.Fields(line)[1:] {
		if i != idle && i != ioWait && i < guest {
			u.machineCPU += time.Duration(mustParseInt(t.TB, field)) * clockTick
		}
	}
	return u
}

func readText(b testing.TB, path string) string {
	b.Helper()
	text, err := os.ReadFile(path)
	mustDo(b, "read CPU time", err)
	return string(text)
}

func (t *tunnelLab) reportMetrics(b *testing.B, plain, tracked, policed []roundResult) {
	gbits := func(s roundResult) float64 { return s.gbitsPerSecond }
	cpu := func(s roundResult) float64 { return s.processCPU }
	kinds := []struct {
		name string
		all  []roundResult
	}{{"plain", plain}, {"tracked", tracked}, {"policy", policed}}
	for _, k := range kinds {
		b.ReportMetric(medianMetric(k.all, gbits), k.name+"-Gbit/s")
		// Kernel WireGuard runs in kernel threads, whose CPU time belongs to no process.
		if t.mode == wireguard.Userspace {
			b.ReportMetric(medianMetric(k.all, cpu), k.name+"-CPU-s/GB")
		}
		b.ReportMetric(medianMetric(k.all, func(s roundResult) float64 { return s.machineCPU }), k.name+"-machine-CPU-s/GB")
		b.ReportMetric(medianMetric(k.all, func(s roundResult) float64 { return s.sentPacketSize }), k.name+"-sent-B/packet")
		b.ReportMetric(medianMetric(k.all, func(s roundResult) float64 { return s.receivedPacketSize }), k.name+"-arrived-B/packet")
	}
	b.ReportMetric(medianRatio(policed, plain, gbits), "kept-%")
	b.ReportMetric(medianRatio(policed, tracked, gbits), "kept-of-tracked-%")
	if t.mode == wireguard.Userspace {
		b.ReportMetric(medianRatio(policed, plain, cpu), "CPU-of-plain-%")
		b.ReportMetric(medianRatio(policed, tracked, cpu), "CPU-of-tracked-%")
	}
	b.ReportMetric(0, "ns/op")
}

// medianRatio divides the metric of each round in numerators by the metric of the same round in denominators, and
// returns the median in percent.
func medianRatio(numerators, denominators []roundResult, metric func(roundResult) float64) float64 {
	var all []float64
	for i := range numerators {
		all = append(all, 100*metric(numerators[i])/metric(denominators[i]))
	}
	return medianValue(all)
}

func medianMetric(all []roundResult, metric func(roundResult) float64) float64 {
	values := make([]float64, 0, len(all))
	for _, s := range all {
		values = append(values, metric(s))
	}
	return medianValue(values)
}

func medianValue(values []float64) float64 {
	slices.Sort(values)
	n := len(values)
	return (values[(n-1)/2] + values[n/2]) / 2
}
