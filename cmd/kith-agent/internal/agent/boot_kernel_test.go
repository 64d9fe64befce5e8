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
	podCIDRs := func() []netip.Prefix { return kithtest.Prefixes("10.244.1.0/24", "fd00:0:0:1::/64") }
	for _, route := range []string{"-4 route add default via inet6 fe80::1", "route add 10.244.16.0/20", "route add fd00::/56"} {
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
