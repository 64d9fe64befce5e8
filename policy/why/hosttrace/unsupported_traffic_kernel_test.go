//go:build kernel

package hosttrace

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/compile"
)

func TestInspectReportsTrafficDroppedByDesign(t *testing.T) {
	runInTestNode(t, "ip route add default via 10.1.0.1", func(n Node) {
		if out, err := exec.Command("sh", "-ec", "ip route add 192.168.82.0/24 via 10.1.0.2; ip route add 169.254.0.0/16 dev kith-a").CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		network := n.Network()
		network.PodRanges = kithtest.Prefixes("10.1.0.0/16")
		n.Network = func() compile.Network { return network }
		for _, tt := range []struct{ from, to, want string }{
			{"192.168.82.5", "10.1.0.1", "192.168.82.5 is routed through pod shop/web"},
			{"10.1.0.1", "192.168.82.5", "so no reply arrives"},
			{"10.1.0.1", "169.254.77.7", "keep the node's DHCP client"},
			{"10.1.0.2", "169.254.77.7", "keep the node's DHCP client"},
			{"10.1.0.2", "10.1.9.5", "add a route to its network"},
			{"10.1.0.2", "239.1.2.3", "does not forward multicast"},
			{"10.1.0.2", "192.168.82.5", ""}, // allowed: the traffic belongs to the pod that is the next hop
			{"192.168.82.5", "10.1.0.2", ""},
		} {
			var trace agentapi.NodeTrace
			n.Inspect(t.Context(), newFlow(tt.from, tt.to, unix.IPPROTO_UDP, 80), &trace)
			first, _ := firstNotPassed(trace.Checks)
			if !strings.Contains(first.Detail, tt.want) || tt.want == "" && strings.Contains(fmt.Sprint(trace.Checks), "routed through pod") {
				t.Errorf("%s to %s: got %v, want the first obstacle %q", tt.from, tt.to, trace.Checks, tt.want)
			}
		}
	})
}

func TestPodRangeGuardSparesAnIPOfTheNode(t *testing.T) {
	runInTestNode(t, "ip route add default via 10.1.0.1", func(n Node) {
		if out, err := exec.Command("ip", "address", "add", "10.1.9.5/32", "dev", "lo").CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		network := n.Network()
		network.PodRanges = kithtest.Prefixes("10.1.0.0/16")
		n.Network = func() compile.Network { return network }
		for to, want := range map[string]compile.DropCause{"10.1.9.5": "", "10.1.9.6": compile.NodeUnknown} {
			trace := agentapi.NodeTrace{HasDialedIP: want == ""}
			n.Inspect(t.Context(), newFlow("10.1.0.2", to, unix.IPPROTO_UDP, 80), &trace)
			if _, isBlocked := firstNotPassed(trace.Checks); trace.GuardCause != string(want) || isBlocked != (want != "") {
				t.Errorf("%s: got the cause %q and the checks %v, want the cause %q", to, trace.GuardCause, trace.Checks, want)
			}
		}
	})
}
