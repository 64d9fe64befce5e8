//go:build e2e

package sites

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/cluster"
)

// fromNodeOnlyPolicy admits only one node's IPs. The pods of that node have those source IPs when they reach a
// hostPort.
const fromNodeOnly = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: from-node, namespace: default}
spec:
  podSelector: {matchLabels: {app: pod-1}}
  ingress: [{from: [{ipBlock: {cidr: %s/32}}, {ipBlock: {cidr: "%s/128"}}]}]
`

// TestEncryptNodesHidesNodeTraffic turns encryptNodes on and off on a dual-stack cluster, whose first node runs the
// control plane.
func TestNodeEncryption(t *testing.T) {
	l := start(t, cluster.Spec{Name: "crypt", Nodes: 3, Stack: cluster.Dual, Proxy: cluster.Proxy(os.Getenv("KITH_E2E_PROXY"))})
	l.must(l.Install(t.Context(), l.image, l.manifest()))
	l.startServers()
	first, worker := l.members[0], l.members[2]
	toHost := fmt.Sprintf("why default/pod-0 node/%s:%d", worker.Name, nodePort)
	l.findCleartext()
	l.checkSources(first, worker)
	l.checkVerdicts()
	l.checkPrivilegedPort(worker, first, 830)
	l.awaitOutput(toHost, "gets through", "Encrypted: no")

	streams := l.streams()
	l.configure("encryptNodes: true")
	l.awaitPeers("node traffic is encrypted", encrypted)
	l.survive("turning encryption on", streams)
	l.withoutCleartext("with empty neighbor tables", func() {
		for _, m := range l.members {
			l.onNode(m.Name, "ip", "neighbor", "flush", "all", "nud", "all", "dev", "eth0")
		}
	})
	l.checkSources(first, worker)
	l.checkVerdicts()
	l.checkPrivilegedPort(worker, first, 840)
	l.checkUnreportedAddresses(first, worker)
	l.checkForeignRules(worker)
	l.awaitOutput(toHost, "gets through", "Encrypted: yes")
	l.awaitOutput(fmt.Sprintf("why default/pod-2 node/%s:6443", first.Name), "gets through", "Encrypted: no")
	l.awaitOutput("status", "6 of 6 also encrypt traffic to node IPs")
	l.withoutCleartext("during an agent restart", func() { l.configure("encryptNodes: true") })
	l.withoutCleartext("during a key rotation", l.rotate)
	l.survive("a restart and a rotation", streams)
	l.withoutCleartext("after the devices were deleted", func() {
		l.onNode(worker.Name, "sh", "-c", "ip link delete kith0; ip link delete kith1")
		l.awaitPeers("the devices are back", encrypted)
	})

	streams = without(streams, worker.Name)
	l.rebootBehindProxy(worker, first)
	l.awaitPeers("the rebooted node has rejoined", encrypted)
	l.withoutCleartext("after a reboot", func() {})
	l.onNode(worker.Name, "sh", "-c", "rm -rf /var/lib/kith/*")
	l.reboot(worker)
	l.awaitOutput("status", "SigningKeyChanged")
	l.await("the new key is accepted", func() error { _, err := l.kith("mesh", "accept", worker.Name); return err })
	l.withoutCleartext("after a node lost its state", func() {})

	l.configure("encryptNodes: false")
	l.survive("turning encryption off", streams)
	l.awaitOutput("status", "Traffic to node IPs is not encrypted")
	l.findCleartext()
	for _, m := range l.members {
		if left := l.onNode(m.Name, "sh", "-c", "ip rule; ip -6 rule; ip route show table all"); strings.Contains(left, " 795") || strings.Contains(left, "goto") {
			t.Errorf("%s still has rules or routes for node traffic:\n%s", m.Name, left)
		}
	}
}

// checkOnlyNodeTrafficIsCleartext requires that the capture shows the marker for exactly the paths to node IPs.
func (l *lab) findCleartext() {
	l.t.Helper()
	search, err := l.SearchUnderlay(marker)
	l.must(err)
	l.awaitRoutes(l.routes())
	found, err := search.Stop()
	l.must(err)
	for _, r := range l.routes() {
		if readable := found[r.name] > 0; readable != r.toNodeIP {
			l.t.Errorf("without encryptNodes, %s is readable on the underlay: %t", r.name, readable)
		}
	}
}

// checkSources requires that a server on a node sees the IP of the client's node.
func (l *lab) checkSources(from, to *member) {
	l.t.Helper()
	for family, want := range from.Addresses {
		for _, namespace := range []string{nodeNamespace(from.Name), from.podNamespace} {
			r := route{name: "source", namespace: namespace, network: "tcp", to: netip.AddrPortFrom(to.Addresses[family], nodePort)}
			l.await(fmt.Sprint("the server sees ", want), func() error {
				if got, err := r.exchange(); got != want {
					return fmt.Errorf("it sees %s (%v)", got, err)
				}
				return nil
			})
		}
	}
}

// checkIPBlockVerdicts requires that an ipBlock admits the clients of one node to a hostPort, and not those of another.
func (l *lab) checkVerdicts() {
	l.t.Helper()
	toHostPort := func(from *member) (all []route) {
		for _, r := range routes(from, l.members[1]) {
			if r.to.Port() == hostPort {
				all = append(all, r)
			}
		}
		return all
	}
	l.must(l.Apply(l.t.Context(), fmt.Sprintf(fromNodeOnly, l.members[0].Addresses[0], l.members[0].Addresses[1])))
	l.await("the policy denies the other node", func() error {
		denied := toHostPort(l.members[2])
		if failed, _ := exchangeAll(denied); len(failed) < len(denied) {
			return fmt.Errorf("%d of %d routes are denied", len(failed), len(denied))
		}
		return nil
	})
	l.awaitRoutes(toHostPort(l.members[0]))
	l.kubectl("delete", "networkpolicy", "from-node")
	l.awaitRoutes(toHostPort(l.members[2]))
}

func (l *lab) reboot(m *member) {
	l.must(l.Restart(m.Name))
	l.filterStrictly(m.Name)
	l.serve(m)
}
