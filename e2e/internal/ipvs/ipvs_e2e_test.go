//go:build e2e

package ipvs

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/basics"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/guest"
	"github.com/kithnet/kith/e2e/internal/ends"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/matrix"
)

func TestKithWorksWithIPVSOnOldestKernel(t *testing.T) {
	kernel, err := guest.FetchSeries(t.Context(), fixture.NewBuilder(t), guest.OldestSeries)
	fixture.Must(t, err)
	spec := matrix.Spec("ipvs")
	spec.GuestProxy = cluster.IPVS
	c := fixture.StartForInstaller(t, spec)
	c.Poller = fixture.Poller{Timeout: 15 * time.Minute, Interval: 3 * time.Second}
	ends.LoadImage(c)
	// Keep CoreDNS off the emulated CPU.
	c.MustKubectl("-n", "kube-system", "patch", "deployment/coredns", "-p",
		"spec: {strategy: {type: Recreate, rollingUpdate: null}, template: {spec: {nodeSelector: {kubernetes.io/hostname: "+c.NodeName(0)+"}}}}")

	w := worker{name: c.NodeName(1)}
	hostBoot := w.nodeInfo(c, "bootID")
	w.system, err = c.MoveToSystemdGuest(t.Context(), w.name, kernel, guest.Systemd{Builder: c.Builder})
	c.Must(err)
	fixture.RaiseEmulatorPriority(t, c.Members[1].Process.PID)
	w.awaitBootAfter(c, hostBoot)
	if got := w.nodeInfo(c, "kernelVersion"); !strings.HasPrefix(got, guest.OldestSeries+".") {
		t.Fatalf("%s runs Linux %s, want %s", w.name, got, guest.OldestSeries)
	}

	matrix.Run(c, matrix.Environment{Guest: w.name, Check: w.checkIPVSCarriedTraffic, Disturb: w.reboot, Finally: func(c *fixture.Cluster) {
		t.Run("a default deny closes the own node", func(t *testing.T) { basics.CheckOwnNodeDenied(t, c, w.name) })
		w.checkEndedConnections(c)
	}})
	left := w.run(c, "nft list tables && ip -br link && ip -4 rule && ip -6 rule && ip route show table all")
	if strings.Contains(left, "kith") || strings.Contains(left, "proto 75") {
		t.Errorf("the uninstall left tables, interfaces or routes of Kith on %s:\n%s", w.name, left)
	}
}

// worker is the node in the guest.
type worker struct {
	name   string
	system guest.System
}

func (w worker) run(c *fixture.Cluster, command string) string {
	c.T.Helper()
	ctx, cancel := context.WithTimeout(c.T.Context(), fixture.WaitTimeout)
	defer cancel()
	out, err := w.system.Run(ctx, command)
	if err != nil {
		c.T.Fatalf("%v\n%s", err, out)
	}
	return out
}

func (w worker) nodeInfo(c *fixture.Cluster, field string) string {
	return c.MustKubectl("get", "node", w.name, "-o", "jsonpath={.status.nodeInfo."+field+"}")
}

func (w worker) awaitBootAfter(c *fixture.Cluster, bootID string) {
	c.Await("the kubelet reports a new boot", func() error {
		if w.nodeInfo(c, "bootID") == bootID {
			return fmt.Errorf("the boot ID is still %s", bootID)
		}
		return nil
	})
	c.Await("IPVS has the API server as a backend", func() error {
		return fixture.Contains(w.run(c, "cat /proc/net/ip_vs || true"), fmt.Sprintf(":%04X", 6443))
	})
}

func (w worker) reboot(c *fixture.Cluster) {
	bootID := w.nodeInfo(c, "bootID")
	w.run(c, "(sleep 2; systemctl --no-block start reboot.target) &")
	w.awaitBootAfter(c, bootID)
}

// checkEndedConnections ends connections that pass IPVS and kernel WireGuard, first on the affected pod's node and then
// on its peer's. It omits similar events, because each pod is expensive on an emulated CPU.
func (w worker) checkEndedConnections(c *fixture.Cluster) {
	fixture.CheckContains(c.T, w.run(c, "ip -br link show type wireguard"), "kith0")
	c.MustApply(`{apiVersion: kith.network/v1alpha1, kind: NodeFirewall, metadata: {name: node-ports},
  spec: {nodeSelector: {}, ingress: [{ports: [{port: 30000, endPort: 32767}]}]}}`)
	events := []ends.Event{ends.NoEvent, ends.SlowForceDeletion, ends.Uninstall, ends.Denial}
	c.Step("connections of the guest's pods end", ends.Scenario{Events: events, Node: 1, Gateway: true, Untimed: true}.Run)
	c.Step("connections of the other node's pods end", ends.Scenario{Events: events, Node: 0, Gateway: true, Untimed: true}.Run)
}

// checkIPVSCarriedTraffic checks that IPVS has forwarded connections, and that no other mode has rules.
func (w worker) checkIPVSCarriedTraffic(c *fixture.Cluster) {
	if connections := w.run(c, "awk 'NR == 3 {print $1}' /proc/net/ip_vs_stats"); connections == "0" {
		c.T.Error("IPVS has forwarded no connection")
	}
	if chains := w.run(c, "nft list chains"); strings.Contains(chains, "kube-proxy") || strings.Contains(chains, "KUBE-SVC-") {
		c.T.Errorf("kube-proxy has the rules of another mode:\n%s", chains)
	}
}
