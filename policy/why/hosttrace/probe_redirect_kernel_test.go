//go:build kernel

package hosttrace

import (
	"net"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
)

func TestProbeThatSidecarAcceptsIsInconclusive(t *testing.T) {
	const sidecar = `nft 'table inet mesh { chain c { type nat hook output priority -100; meta skuid 1337 return; tcp dport 80 redirect to 15001; }; }'`
	listen := func(address string) {
		l, err := net.Listen("tcp", address)
		if err != nil {
			t.Error(err)
			return
		}
		t.Cleanup(func() { l.Close() })
	}
	for pod, node := range map[string]string{"10.1.0.2": "10.1.0.1", "fd00::2": "fd00::1"} {
		runInTestNode(t, sidecar, func(n Node) {
			redirected, direct := newFlow(pod, node, unix.IPPROTO_TCP, 80), newFlow(pod, node, unix.IPPROTO_TCP, 81)
			listen(":81")
			if err := n.classifyAddr(n.Network(), direct.Source).inNetworkNamespace(func() { listen(":15001") }); err != nil {
				t.Fatal(err)
			}
			if got := n.probe(t.Context(), redirected); got.Outcome != agentapi.ProbeInconclusive {
				t.Errorf("%v: got %v, want an inconclusive probe", redirected, got)
			}
			if got := n.probe(t.Context(), direct); got.Outcome != agentapi.ProbeConnected {
				t.Errorf("%v: got %v, want a connection", direct, got)
			}
		})
	}
}

func TestInspectMarksOnlyRedirectAsProxy(t *testing.T) {
	for script, want := range map[string]bool{
		"iptables-nft -t nat -A PREROUTING -p tcp -j REDIRECT --to-ports 15006": true,
		"ip link add br0 type bridge; ip link set eth0 master br0":              false,
	} {
		runInTestNode(t, script, func(n Node) {
			var trace agentapi.NodeTrace
			n.Inspect(t.Context(), newFlow("10.1.0.1", "10.1.0.2", unix.IPPROTO_TCP, 80), &trace)
			if got := slices.ContainsFunc(trace.Checks, func(c agentapi.Check) bool { return c.Proxy }); got != want {
				t.Errorf("%q: got the checks %v, want a proxy: %t", script, trace.Checks, want)
			}
		})
	}
}
