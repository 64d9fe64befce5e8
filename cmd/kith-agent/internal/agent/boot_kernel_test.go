//go:build kernel

package agent

import (
	"context"
	"os/exec"
	"testing"
	"time"

	"github.com/kithnet/kith/cmd/kith-agent/internal/bootrules"
	"github.com/kithnet/kith/kithtest"
)

func TestHiddenGatewayThatAppearsLaterIsNoticed(t *testing.T) {
	const addRoute = "ip link add eth0 up type veth peer name eth1 && ip -4 route add default via inet6 fe80::1 dev eth0"
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	ns, found := kithtest.NewNamespace(t), false
	inspect := func() {
		if found = bootrules.HasHiddenGateway(); found {
			cancel()
		} else if out, err := exec.Command("sh", "-c", addRoute).CombinedOutput(); err != nil {
			t.Errorf("add the route: %v: %s", err, out)
		}
	}
	var err error
	kithtest.Inside(t, ns, func() { err = watchWideRoutes(ctx, func() { kithtest.Inside(t, ns, inspect) }) })
	if !found {
		t.Errorf("got no hidden gateway (%v), want one", err)
	}
}
