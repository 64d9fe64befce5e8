//go:build e2e

package e2e

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// The test has four pods: a and b run on one node, c and d on another. Each pod has a hostPort and a NodePort Service,
// whose numbers count up from firstWhyHostPort and firstWhyNodePort.
const (
	whyPodNames      = "abcd"
	firstWhyHostPort = 18190
	firstWhyNodePort = 30990
	hostProcessPort  = "18180" // a host process listens on this port on every node
)

// whyPolicySpecs returns the policy specs under which the test compares verdicts. A spec with a tier is for a
// ClusterNetworkPolicy, and the others are for a NetworkPolicy.
func whyPolicySpecs() []string {
	const namespace = "{matchLabels: {kubernetes.io/metadata.name: why}}"
	return []string{
		"{podSelector: {matchLabels: {app: none}}}",
		"{podSelector: {matchExpressions: [{key: app, operator: In, values: [a, c]}]}, policyTypes: [Ingress]}",
		"{podSelector: {}, ingress: [{from: [{podSelector: {}}]}]}",
		"{podSelector: {}, ingress: [{from: [{ipBlock: {cidr: NEAR_IP/32}}, {ipBlock: {cidr: OUTSIDE/32}}]}, {ports: [{protocol: UDP}]}]}",
		"{podSelector: {}, policyTypes: [Egress], egress: [{to: [{podSelector: {}}], ports: [{port: 8080}]}]}",
		"{tier: Admin, priority: 5, subject: {namespaces: " + namespace + "}, egress: [{action: Deny, to: [{nodes: {}}]}]}",
		"{tier: Baseline, priority: 5, subject: {namespaces: " + namespace + "}, ingress: [{action: Deny, from: [{namespaces: " + namespace + "}]}]}",
	}
}

// whyFault is a fault around a randomly chosen victim pod: shell commands that inject and repair the fault in the
// network namespace of the victim or of its node. In the commands, POD is replaced by the victim's IP, and PEER by the
// IP of a pod on the other node.
type whyFault struct {
	name, inject, repair string
	runInPodNetns        bool
	slowToDetect         bool // agents need seconds to confirm the fault, and the tunnel needs seconds to recover
}

func whyFaults() []whyFault {
	firewall := func(name, hook, rules string) whyFault {
		return whyFault{name: name, inject: "nft 'table inet fault { chain c { type filter hook " + hook + "; " + rules + "; }; }'", repair: "nft delete table inet fault"}
	}
	ip := func(name, object, spec string) whyFault {
		return whyFault{name: name, inject: "ip " + object + " add " + spec, repair: "ip " + object + " del " + spec}
	}
	const eachNATTable = `for t in kube-proxy nat cni_hostport; do if nft list tables | grep -qx "table ip $t"; then nft "add table ip $t %s"; fi; done`
	inPod, tunnel := firewall("firewall in the pod", "input priority 0", "tcp dport 8080 drop"), firewall("tunnel blocked", "input priority -5", "udp dport 51820-51821 drop")
	// agnhost exits if it cannot send a UDP reply, and its restart would change the results during a comparison. A pod
	// without routes therefore also drops UDP requests from outside.
	noUDP := firewall("", "input priority 0", `iifname != "lo" udp dport 8081 drop`)
	inPod.runInPodNetns, tunnel.slowToDetect = true, true
	return []whyFault{
		firewall("one port blocked", "forward priority 10", "ip daddr POD tcp dport { 22, 8080 } drop"),
		{name: "NAT rules lost", inject: fmt.Sprintf(eachNATTable, "{ flags dormant; }"), repair: fmt.Sprintf(eachNATTable, "")},
		{
			name:   "VPN routing table",
			inject: "ip link add vpn0 up type bridge; ip route add POD dev vpn0 table 52; ip route add PEER dev vpn0 table 52; ip rule add pref 1 table 52",
			repair: "ip rule del pref 1 table 52; ip link del vpn0",
		},
		{name: "none"},
		firewall("forward policy drop", "forward priority 10", "policy drop"),
		firewall("unrelated firewall rules", "forward priority -10", "tcp dport 25 drop; ip daddr POD udp dport 8080 drop"),
		firewall("replies dropped", "postrouting priority 0", "ip saddr POD ct direction reply drop"),
		firewall("host firewall", "input priority 0", "th dport { 18180-18199, 30990-30999 } reject"),
		firewall("ports blocked before DNAT", "prerouting priority -250", "th dport { 80, 18190-18199, 30990-30999 } drop"),
		{name: "iptables rule", inject: "iptables-nft -t mangle -I FORWARD -s POD -m conntrack --ctstate NEW -j DROP", repair: "iptables-nft -t mangle -D FORWARD 1"},
		ip("leftover route", "route", "blackhole PEER"),
		ip("routing rule", "rule", "pref 1 from POD prohibit"),
		{name: "pod without routes", runInPodNetns: true, inject: noUDP.inject + "; ip rule add pref 1 unreachable", repair: "ip rule del pref 1; " + noUDP.repair},
		inPod,
		tunnel,
	}
}

// whyCase is one connection to test. from, to and port are arguments of `kith why`, and kind is the type of the
// destination, such as "pod" or "NodePort".
type whyCase struct{ kind, from, to, port string }

// whyResult is the part of kith why's JSON output that the test reads.
type whyResult struct {
	Verdict, Cause string
	Probe          struct {
		Outcome, Predicted string
		Differs            bool
	}
	rawOutput string
}

// whyComparison compares the verdicts of kith why with real connections.
type whyComparison struct {
	*whyFixture
	random         *rand.Rand
	floatingHolder string // the node that has the floating IP
	mu             sync.Mutex
	counts         map[string]int // number of cases, counted both under the key "verdict" and under "kind verdict"
}

var (
	whyCases = fixture.Flag(flag.Int, "why-cases", "KITH_WHY_CASES", fixture.ScaledCount(36, 200), "random connections to compare with kith why")
	whySeed  = fixture.Flag(flag.Int, "why-seed", "KITH_WHY_SEED", fixture.Seed(), "seed of those connections")
)

// TestWhyAgreesWithRealConnections picks random sources, destinations, policies, firewalls, gateways and faults.
// `kith why` must never contradict a real connection, and may be unsure about at most 10% of the connections. A run of
// at least 100 cases turns node encryption on halfway.
func TestWhyAgreesWithRealConnections(t *testing.T) {
	cases, seed := *whyCases, *whySeed
	w := whyComparison{whyFixture: newWhyFixture(t.Context(), t), random: rand.New(rand.NewPCG(uint64(seed), 0)), counts: map[string]int{}}
	w.deployPodsAndServices()
	w.checkProbeFlag()
	w.deployEdge()
	faults, policies := whyFaults(), whyPolicySpecs()
	w.random.Shuffle(len(policies), func(i, j int) { policies[i], policies[j] = policies[j], policies[i] })
	total, round := 0, 0
	runUntil := func(cases int) {
		for ; total < cases; round++ {
			total += w.runRound(policies[round%len(policies)], faults[round%len(faults)])
		}
	}
	if cases >= 100 {
		runUntil(cases / 2)
		defer w.encryptNodes()()
	}
	runUntil(cases)
	t.Logf("seed %d, %d cases: %v", seed, total, w.counts)
	if w.counts["unclear"]*10 > total || min(w.counts["passes"], w.counts["stops"])*10 < total {
		t.Error("want at most 10 % unclear, and at least 10 % of each other verdict")
	}
}

func (w *whyComparison) nodeOf(pod int) string { return []string{w.nearNode, w.farNode}[pod/2] }

func (w *whyComparison) deployPodsAndServices() {
	ctx, manifests := w.Context(), ""
	for i, name := range strings.Split(whyPodNames, "") {
		ports := fmt.Sprintf("ports: [{containerPort: 8080, hostPort: %[1]d}, {containerPort: 8081, hostPort: %[1]d, protocol: UDP}], args:", firstWhyHostPort+i)
		manifests += strings.Replace(agnhostPod("why", name, w.nodeOf(i)), "args:", ports, 1) + fmt.Sprintf(`---
apiVersion: v1
kind: Service
metadata: {name: %[1]s, namespace: why}
spec:
  type: NodePort
  externalTrafficPolicy: %[3]s
  selector: {app: %[1]s}
  ports: [{name: t, port: 80, targetPort: 8080, nodePort: %[2]d}, {name: u, protocol: UDP, port: 80, targetPort: 8081, nodePort: %[2]d}]
`, name, firstWhyNodePort+i, []string{"Cluster", "Local"}[i/3])
	}
	applyYAML(ctx, w.T, manifests)
	kubectl(ctx, w.T, "-n", "why", "wait", "--for=condition=Ready", "pod", "--all", "--timeout=600s")
	w.discoverAddresses(ctx)
	w.containServiceTraffic(ctx)
	for _, m := range sharedCluster.Members {
		var l net.Listener
		if err := w.inNetnsOf(m.Addresses[0].String(), func() (err error) { l, err = net.Listen("tcp4", ":"+hostProcessPort); return err }); err != nil {
			w.Fatal(err)
		}
		w.Cleanup(func() { _ = l.Close() })
	}
	// Give the external host routes to the pods, so that its connections are blocked by Kith rather than by a missing
	// route.
	for i, name := range strings.Split(whyPodNames, "") {
		w.addRoute(w.outsideIP(), w.addresses[name]+" via "+w.addresses["node/"+w.nodeOf(i)])
		for _, m := range sharedCluster.Members {
			w.checkRealConnection(whyScenario{name: "the Service is programmed", from: "node/" + m.Name, to: "svc/" + name + ":80"})
		}
	}
}

// checkProbeFlag tests `kith why --probe`. One case is a failure that no node can predict: the external host does not
// listen on the port.
func (w *whyComparison) checkProbeFlag() {
	for c, want := range map[whyCase]string{
		{from: "a", to: "svc/c", port: "80"}:                "passes {connected passes false}",
		{from: "node/" + w.nearNode, to: "c", port: "icmp"}: "passes {connected passes false}",
		{from: "a", to: "c", port: "9/UDP"}:                 "stops {failed stops false}",
		{from: "a", to: w.outsideIP(), port: "9"}:           "stops {failed passes true}",

		{from: "a", to: "kube-system/svc/kube-dns", port: "53/UDP"}: "passes {connected passes false}",
	} {
		if r := w.runWhyJSON(c, "--probe"); fmt.Sprint(r.Verdict, " ", r.Probe) != want {
			w.Errorf("%v --probe: want %s\n%s", c, want, r.rawOutput)
		}
	}
}

// runRound compares connections of each kind under one policy, one edge and one fault, and returns their number.
func (w *whyComparison) runRound(spec string, f whyFault) int {
	start, victim := time.Now(), w.random.IntN(len(whyPodNames))
	pod, peer := whyPodNames[victim:][:1], whyPodNames[victim^2:][:1]
	fill := strings.NewReplacer("POD", w.addresses[pod], "PEER", w.addresses[peer], "NEAR_IP", w.addresses["node/"+w.nearNode], "OUTSIDE", w.outsideIP()).Replace
	where := "node/" + w.nodeOf(victim)
	if f.runInPodNetns {
		where = pod
	}
	edge := w.drawEdge()
	w.runShellIn(where, fill(f.inject))
	defer func() {
		if w.runShellIn(where, fill(f.repair)); f.slowToDetect {
			w.awaitTunnelVerdict(pod, "passes")
		}
	}()
	if f.slowToDetect {
		w.awaitTunnelVerdict(pod, "stops")
	}
	defer w.applyPolicy(fill(spec))()
	drawn := map[whyCase]bool{}
	perKind := max(2, *whyCases/500)
	for i, kind := range []string{"pod", "ClusterIP", "NodePort", "hostPort", "node", "external", "shared IP", "secondary IP"} {
		for len(drawn) < perKind*(i+1) {
			drawn[w.randomCase(kind, victim)] = true
		}
	}
	var group sync.WaitGroup
	slots := make(chan struct{}, 3)
	for c := range drawn {
		group.Go(func() { w.compareWithRealConnection(c, slots) })
	}
	group.Wait()
	w.Logf("%s: fault %q around pod %s, policy %s, %s", time.Since(start).Round(time.Millisecond), f.name, pod, spec, edge)
	return len(drawn)
}

// awaitTunnelVerdict waits until `kith why` gives the verdict for connections through the tunnels: between the two
// nodes with test pods, in both directions, and from the first node to the given pod.
func (w *whyComparison) awaitTunnelVerdict(pod, verdict string) {
	for _, c := range []whyCase{{from: "a", to: "c"}, {from: "c", to: "a"}, {from: "node/" + sharedCluster.Members[0].Name, to: pod}} {
		c.port = "8080"
		for start, r := time.Now(), w.runWhyJSON(c); r.Verdict != verdict; r = w.runWhyJSON(c) {
			if r.Verdict == "" || time.Since(start) > time.Minute {
				w.Fatalf("%v: want %s\n%s", c, verdict, r.rawOutput)
			}
		}
	}
}

func (w *whyComparison) applyPolicy(spec string) (remove func()) {
	kind, version := "NetworkPolicy", "networking.k8s.io/v1"
	if strings.Contains(spec, "tier:") {
		kind, version = "ClusterNetworkPolicy", "policy.networking.k8s.io/v1alpha2"
	}
	applyYAML(w.Context(), w.T, fmt.Sprintf("apiVersion: %s\nkind: %s\nmetadata: {name: why-drawn, namespace: why}\nspec: %s\n", version, kind, spec))
	return func() { kubectl(context.Background(), w.T, "-n", "why", "delete", kind, "why-drawn", "--wait=false") }
}

// randomCase picks a random connection of the given kind. It favors the fault's victim as an endpoint.
func (w *whyComparison) randomCase(kind string, victim int) whyCase {
	pick := func(all ...string) string { return all[w.random.IntN(len(all))] }
	pod := func() int { return []int{0, 1, 2, 3, victim, victim}[w.random.IntN(6)] }
	node := func() string { return "node/" + pick(sharedCluster.Members[0].Name, w.nearNode, w.farNode) }
	from, to, protocol := whyPodNames[pod():][:1], pod(), pick("", "", "/UDP")
	c := whyCase{kind: kind, from: pick(from, from, from, from, node(), w.outsideIP()), to: whyPodNames[to:][:1]}
	if kind != "pod" && kind != "ClusterIP" {
		c.from = pick(c.from, c.from, w.outsideIP()) // the only client that a firewall filters
	}
	switch kind {
	case "shared IP":
		balancerPort := strconv.Itoa(firstWhyBalancerPort+to) + protocol
		c.to, c.port = pick(node(), w.addresses["node/"+w.nearNode], w.floatingIP()), pick(balancerPort, balancerPort, balancerPort, hostProcessPort)
	case "secondary IP":
		c.to, c.port = pick(w.secondaryIP(), w.floatingIP()), pick(hostProcessPort, "icmp", strconv.Itoa(firstWhyNodePort+to)+protocol, strconv.Itoa(firstWhyHostPort+to)+protocol)
	case "pod":
		c.port = pick("8080", "8080", "8080", "8081/UDP", "icmp", "8099")
	case "ClusterIP":
		c.to, c.port = "svc/"+c.to, "80"+protocol
	case "NodePort":
		c.to, c.port = node(), strconv.Itoa(firstWhyNodePort+to)+protocol
	case "hostPort":
		c.to, c.port = "node/"+w.nodeOf(to), strconv.Itoa(firstWhyHostPort+to)+protocol
	case "node":
		c.to, c.port = node(), pick(hostProcessPort, hostProcessPort, "icmp", "18181")
	case "external":
		c.from = pick(from, from, from, node())
		c.to = w.outsideIP()
		c.port = "8080"
	}
	return c
}

// compareWithRealConnection runs `kith why` between two real connection attempts, and checks its verdict against them.
// It retries only if the two attempts differ, which means that a policy took effect or a fault was repaired in between.
// slots limits the number of concurrent `kith why` processes.
func (w *whyComparison) compareWithRealConnection(c whyCase, slots chan struct{}) {
	connects := func(limit time.Duration) bool {
		return w.connectFrom(w.ipForName(c.from), w.ipForName(c.to), c.port, limit) == nil
	}
	const short, long = 1200 * time.Millisecond, 10 * time.Second
	before := connects(short)
	for range 4 {
		slots <- struct{}{}
		r := w.runWhyJSON(c)
		<-slots
		after := connects(short) || r.Verdict == "passes" && connects(long)
		if after != before {
			w.Logf("%v changed to %v during the comparison", c, after)
			before = after
			continue
		}
		switch {
		case r.Verdict == "unclear":
			w.Logf("%v is unclear (connects: %v): %s", c, after, r.Cause)
		case (r.Verdict == "passes") != after:
			w.Errorf("%v connects: %v, but kith why reports:\n%s", c, after, r.rawOutput)
		}
		w.mu.Lock()
		w.counts[r.Verdict]++
		w.counts[c.kind+" "+r.Verdict]++
		w.mu.Unlock()
		return
	}
	w.Errorf("%v: the real connection does not settle", c)
}

func (w *whyComparison) runWhyJSON(c whyCase, flags ...string) (r whyResult) {
	out, code := w.cli.TryKith(append([]string{"why", "-n", "why", "-o", "json", c.from, c.to + ":" + c.port}, flags...)...)
	if err := json.Unmarshal([]byte(out), &r); err != nil || code != map[string]int{"stops": 1, "unclear": 2}[r.Verdict] {
		w.Errorf("%v: exit code %d, %v\n%s", c, code, err, out)
	}
	r.rawOutput = strings.Join(strings.Fields(out), " ")
	return r
}
