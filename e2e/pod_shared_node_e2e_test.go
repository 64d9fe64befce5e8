//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

const kithConflist = "/etc/cni/net.d/05-kith.conflist"

// nodeFixture is a node under test that runs the pod "web" with host port 18098, and a second node from which the test
// connects.
type nodeFixture struct {
	namespace, node, clientNode string
	webIP                       netip.Addr
}

func newNodeFixture(t *testing.T, namespace string) nodeFixture {
	t.Helper()
	f := nodeFixture{namespace: namespace, node: sharedCluster.Members[1].Name, clientNode: sharedCluster.Members[0].Name}
	applyYAML(t.Context(), t, "apiVersion: v1\nkind: Namespace\nmetadata: {name: "+namespace+"}\n")
	t.Cleanup(func() { discardNamespaces(t, namespace) })
	waitServiceAccounts(t.Context(), t, namespace)
	f.webIP = f.startPod(t, "web", "{containerPort: 8080, hostPort: 18098}")
	return f
}

func (f nodeFixture) createPod(t *testing.T, pod, ports string) {
	t.Helper()
	applyYAML(t.Context(), t, strings.Replace(agnhostPod(f.namespace, pod, f.node), "args:", "ports: ["+ports+"], args:", 1))
}

func (f nodeFixture) startPod(t *testing.T, pod, ports string) netip.Addr {
	t.Helper()
	f.createPod(t, pod, ports)
	kubectl(t.Context(), t, "-n", f.namespace, "wait", "--for=condition=Ready", "pod/"+pod, "--timeout=180s")
	return netip.MustParseAddr(kubectl(t.Context(), t, "-n", f.namespace, "get", "pod", pod, "-o", "jsonpath={.status.podIP}"))
}

func (nodeFixture) awaitTrue(t *testing.T, what string, match func() bool) {
	t.Helper()
	fixture.Poller{Timeout: 2 * time.Minute, Interval: 200 * time.Millisecond}.Await(t, what, func() error {
		if !match() {
			return errors.New("the condition is false")
		}
		return nil
	})
}

func (f nodeFixture) awaitProblem(t *testing.T, text string) {
	t.Helper()
	f.awaitTrue(t, fmt.Sprintf("the agent reports %q", text), func() bool {
		r, _ := sharedCluster.FetchAgentStatus(f.node)
		return strings.Contains(strings.Join(r.Problems, "\n"), text)
	})
}

func (f nodeFixture) awaitPortReachable(t *testing.T, addr netip.Addr, port string) {
	t.Helper()
	f.awaitTrue(t, "the peer connects to "+net.JoinHostPort(addr.String(), port), func() bool {
		_, err := sharedCluster.ExecOutput(f.clientNode, "timeout", "1", "bash", "-c", ": </dev/tcp/"+addr.String()+"/"+port)
		return err == nil
	})
}

func (f nodeFixture) nodeField(t *testing.T, path string) string {
	t.Helper()
	return kubectl(t.Context(), t, "get", "node", f.node, "-o", "jsonpath="+path)
}

// TestNodeToleratesChangesByOtherSoftware simulates changes that other software makes to a node. The last subtest
// replaces the agent, which clears the problems that the earlier subtests caused.
func TestNodeToleratesChangesByOtherSoftware(t *testing.T) {
	f := newNodeFixture(t, "shared-node")
	t.Run("previous CNI plugin", f.checkPreviousPlugin)
	t.Run("reserved host port", func(t *testing.T) {
		f.createPod(t, "vpn", "{containerPort: 51820, hostPort: 51820, protocol: UDP}")
		f.awaitTrue(t, "ADD fails and names the setting", func() bool {
			return strings.Contains(kubectl(t.Context(), t, "-n", f.namespace, "get", "events", "--field-selector=involvedObject.name=vpn"), "wireguard.port")
		})
		f.awaitProblem(t, "/vpn: hostPort 51820/UDP")
	})
	t.Run("flushed ruleset", func(t *testing.T) {
		runOnNode(t, f.node, "nft", "flush", "ruleset")
		// Restart kube-proxy, which would otherwise restore its flushed rules only much later.
		if err := sharedCluster.Kill(f.node, "kube-proxy"); err != nil {
			t.Fatal(err)
		}
		f.awaitPortReachable(t, sharedCluster.Members[1].Addresses[0], "18098")
		runOnNode(t, f.node, "nft", "list table inet kith_hostports")
	})
	t.Run("bridged VM", f.checkBridgedVM)
	t.Run("changed MAC address", f.checkChangedMAC)
	// Add a route via the pod. The agent that the next subtest starts must not mistake the pod for the node's gateway.
	// The route is deleted with the pod.
	remote := map[bool]string{true: "198.51.100.0/24", false: "2001:db8:82::/64"}[f.webIP.Is4()]
	runOnNode(t, f.node, "ip", "route", "add", remote, "via", f.webIP.String())
	t.Run("agent crash loop", f.checkCrashLoop)
}

// checkPreviousPlugin simulates a leftover CNI plugin: the reference ptp plugin gives a pod the IP that Kith would
// allocate next. The agent must report that pod, and must not give its IP to a new pod.
func (f nodeFixture) checkPreviousPlugin(t *testing.T) {
	const file = "/etc/cni/net.d/01-previous.conflist"
	if _, err := commandOutput(t.Context(), "cp", sharedCluster.Set.CNI()+"/ptp", sharedCluster.Set.CNI()+"/host-local", sharedCluster.NodeDir(f.node)+"/cni-bin"); err != nil {
		t.Fatal(err)
	}
	cidr := netip.MustParsePrefix(f.nodeField(t, "{.spec.podCIDR}"))
	used := strings.Fields(kubectl(t.Context(), t, "get", "pods", "-A", "-o", "jsonpath={.items[*].status.podIP}"))
	next := f.webIP.Next()
	for slices.Contains(used, next.String()) || !cidr.Contains(next.Next()) {
		if next = next.Next(); !cidr.Contains(next) {
			next = cidr.Addr().Next().Next()
		}
	}
	runOnNode(t, f.node, "sh", "-c", `echo "$1" >$0.new && mv $0.new $0`, file, fmt.Sprintf(`{"cniVersion":"1.0.0","name":"previous",
		"plugins":[{"type":"ptp","ipam":{"type":"host-local","subnet":"%s","rangeStart":"%s"}}]}`, cidr, next))
	t.Cleanup(func() { runOnNode(t, f.node, "rm", "-f", file) })
	f.awaitProblem(t, file)
	old := f.startPod(t, "old", "")
	defer kubectl(t.Context(), t, "-n", f.namespace, "delete", "pod", "old", "--timeout=180s")
	runOnNode(t, f.node, "rm", file, kithConflist)
	f.awaitTrue(t, "Kith's file is restored", func() bool { _, err := sharedCluster.ExecOutput(f.node, "test", "-s", kithConflist); return err == nil })
	f.awaitProblem(t, "/old: has the IP "+old.String())
	f.awaitPortReachable(t, f.startPod(t, "fresh", ""), "8080")
	if events := kubectl(t.Context(), t, "-n", f.namespace, "get", "events", "--field-selector=involvedObject.name=fresh"); strings.Contains(events, old.String()) {
		t.Errorf("the new pod was given the old pod's address first:\n%s", events)
	}
}

// checkBridgedVM moves a pod's MAC and IP addresses behind a bridge, as KubeVirt does. A network namespace stands in
// for the guest.
func (f nodeFixture) checkBridgedVM(t *testing.T) {
	addr, gateway := f.startPod(t, "vm", ""), "169.254.1.1"
	if addr.Is6() {
		gateway = "fe80::1"
	}
	runOnNode(t, f.node, "sh", "-ec", `
		for ns in $(ls /run/netns); do ip -n $ns -o addr | grep -qF " $0/" && pod=$ns; done
		mac=$(ip -n $pod -br link show eth0 | awk '{print $3}')
		ip netns add guest; ip -n $pod addr flush dev eth0; ip -n $pod link add br0 up type bridge
		ip -n $pod link set eth0 address 02:00:00:00:00:09 master br0; ip -n $pod link add tap0 up master br0 type veth peer vm0 netns guest
		ip -n guest link set vm0 address $mac up; ip -n guest addr add $0 dev vm0 nodad
		ip -n guest route add $1 dev vm0; ip -n guest route add default via $1 dev vm0`, addr.String(), gateway)
	defer runOnNode(t, f.node, "ip", "netns", "del", "guest")
	runOnNode(t, f.clientNode, "ping", "-c1", "-w30", addr.String())

	// A counter in the node's input hook shows which source addresses got past Kith's validation.
	runOnNode(t, f.node, "nft", "add table inet vm; add chain inet vm in { type filter hook input priority 0; }; add rule inet vm in meta length 777 meta l4proto { 1, 58 } counter")
	defer runOnNode(t, f.node, "nft", "delete table inet vm")
	size := map[bool]string{true: "749", false: "729"}[addr.Is4()]
	runOnNode(t, f.node, "nsenter", "--net=/run/netns/guest", "sh", "-c", `ip addr add $0 dev vm0 nodad && { ping -c2 -i0.1 -W0.2 -s$3 -I $0 $2; [ $? = 1 ]; } &&
		ping -c1 -W30 -s$3 -I $1 $2`, f.webIP.String(), addr.String(), sharedCluster.Members[1].Addresses[0].String(), size)
	if got := runOnNode(t, f.node, "nft", "list table inet vm"); !strings.Contains(got, "packets 1 ") {
		t.Errorf("only the packet with the guest's own address may arrive:\n%s", got)
	}
}

// checkChangedMAC sets the MAC address inside a pod, as the tuning plugin does. The pod must stay reachable and unable
// to spoof.
func (f nodeFixture) checkChangedMAC(t *testing.T) {
	inPod := func(script string, args ...string) {
		const enter = `for ns in $(ls /run/netns); do ip -n $ns -o addr | grep -qF " $0/" && pod=$ns; done; exec nsenter --net=/run/netns/$pod sh -ec "$@"`
		runOnNode(t, f.node, slices.Concat([]string{"sh", "-c", enter, f.webIP.String(), script}, args)...)
	}
	inPod("ip link set eth0 address 02:00:00:00:00:07")
	f.awaitPortReachable(t, f.webIP, "8080")

	runOnNode(t, f.node, "nft", "add table inet mac; add chain inet mac in { type filter hook input priority 0; }; add rule inet mac in meta length 778 meta l4proto { 1, 58 } counter")
	defer runOnNode(t, f.node, "nft", "delete table inet mac")
	size := map[bool]string{true: "750", false: "730"}[f.webIP.Is4()]
	inPod(`ip addr add $0 dev lo; ping -c2 -i0.1 -W0.2 -s$3 -I $0 $2 || [ $? = 1 ]; ip addr flush dev lo to $0; ping -c1 -W30 -s$3 -I $1 $2`,
		f.webIP.Next().String(), f.webIP.String(), sharedCluster.Members[1].Addresses[0].String(), size)
	if got := runOnNode(t, f.node, "nft", "list table inet mac"); !strings.Contains(got, "packets 1 ") {
		t.Errorf("got\n%s\nwant only the packet with the pod's own source IP", got)
	}
}

// checkCrashLoop keeps the agent from starting, and checks that the Node stays Ready. The outage lasts longer than the
// kubelet needs to poll the runtime (5 s) and update the Node (10 s).
func (f nodeFixture) checkCrashLoop(t *testing.T) {
	const conditions = `{.status.conditions[?(@.type=="Ready")]['status','lastTransitionTime']} ` +
		`{.status.conditions[?(@.type=="NetworkUnavailable")]['status','lastTransitionTime']} {.spec.taints}`
	const lock = "/var/lib/kith/ipam/lock"
	before := f.nodeField(t, conditions)
	if !strings.HasPrefix(before, "True ") || !strings.Contains(before, " False ") {
		t.Fatalf("the node is not Ready with its network available: %q", before)
	}
	runOnNode(t, f.node, "sh", "-c", "rm $0 && mkdir $0", lock)
	defer func() {
		runOnNode(t, f.node, "rmdir", lock)
		kubectl(t.Context(), t, "-n", "kith-system", "delete", "pod", "-l", "app.kubernetes.io/name=kith", "--field-selector=spec.nodeName="+f.node)
		f.awaitTrue(t, "the new agent is ready", func() bool { r, _ := sharedCluster.FetchAgentStatus(f.node); return r.Ready })
		kubectl(t.Context(), t, "-n", "kith-system", "rollout", "status", "daemonset/kith", "--timeout=180s")
		f.awaitPortReachable(t, f.webIP, "8080")
		if after := f.nodeField(t, conditions); after != before {
			t.Errorf("Ready, NetworkUnavailable and the taints changed from %q to %q", before, after)
		}
	}()
	if err := sharedCluster.Kill(f.node, "kith-agent"); err != nil {
		t.Fatal(err)
	}
	time.Sleep(fixture.ShortOrFull(16*time.Second, time.Minute))
	if _, err := sharedCluster.FetchAgentStatus(f.node); err == nil {
		t.Error("the agent is running")
	}
	f.awaitPortReachable(t, f.webIP, "8080")
}
