//go:build kernel

package agent

import (
	"context"
	"net/netip"
	"os/exec"
	"testing"
	"time"

	"github.com/kithnet/kith/kithtest"
)

func TestHiddenGatewayThatAppearsLaterIsNoticed(t *testing.T) {
	known := kithtest.Prefixes("10.244.1.0/24", "fd00:0:0:1::/64")
	for route, own := range map[string][]netip.Prefix{
		"-4 route add default via inet6 fe80::1": known,
		"route add 10.244.16.0/20":               known,
		"route add fd00::/56":                    known,
		"route add 10.244.0.0/20":                nil, // before the agent has seen its Node
	} {
		podCIDRs := func() []netip.Prefix { return own }
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		ns, inspections := kithtest.NewNamespace(t), 0
		inspect := func() {
			if inspections++; inspections > 1 {
				cancel()
			} else if out, err := exec.Command("sh", "-c", "ip link add eth0 up type veth peer name eth1 && ip "+route+" dev eth0").CombinedOutput(); err != nil {
				t.Errorf("%s: %v: %s", route, err, out)
			}
		}
		var err error
		kithtest.Inside(t, ns, func() { err = watchWideRoutes(ctx, podCIDRs, func() { kithtest.Inside(t, ns, inspect) }) })
		if inspections < 2 {
			t.Errorf("%s: got no second inspection (%v), want one", route, err)
		}
	}
}
