//go:build e2e

package e2e

import (
	"context"
	"strings"
	"testing"
	"time"
)

const repairNamespace = "undone"

// TestAgentRepairsExternalNetworkChanges checks that the agent promptly reverts changes that other programs make to a
// pod's interface, to the forwarding sysctls, and to the WireGuard devices. The agent must not restore anything for a
// pod that is being deleted.
func TestAgentRepairsExternalNetworkChanges(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	t.Cleanup(func() { discardNamespaces(t, repairNamespace) })
	applyYAML(ctx, t, "apiVersion: v1\nkind: Namespace\nmetadata: {name: "+repairNamespace+"}\n")
	waitServiceAccounts(ctx, t, repairNamespace)
	applyYAML(ctx, t, agnhostPod(repairNamespace, "kept", sharedCluster.Members[1].Name))
	kubectl(ctx, t, "-n", repairNamespace, "wait", "--for=condition=Ready", "pod/kept", "--timeout=600s")
	address := kubectl(ctx, t, "-n", repairNamespace, "get", "pod", "kept", "-o", "jsonpath={.status.podIP}")
	onNode := func(args ...string) (string, error) {
		return commandOutput(ctx, append([]string{"nsenter", "--net=/run/netns/" + sharedCluster.Members[1].Name}, args...)...)
	}
	route, err := onNode("ip", "-o", "route", "get", address)
	if err != nil || !strings.Contains(route, "dev kith-") {
		t.Fatalf("route to the pod: %q, %v", route, err)
	}
	device := strings.Fields(route[strings.Index(route, "dev kith-"):])[1]
	script := "ip -br link show dev DEV; ip route show dev DEV; ip -6 route show dev DEV; ip neigh show dev DEV; sysctl net.ipv4.ip_forward " +
		"net.ipv4.conf.DEV.forwarding net.ipv4.conf.DEV.rp_filter net.ipv4.conf.kith0.rp_filter net.ipv4.conf.kith1.forwarding"
	state := func() string {
		out, err := onNode("sh", "-c", strings.ReplaceAll(script, "DEV", device))
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	before := state()
	for _, command := range []string{
		"ip route del " + address, "ip neigh flush dev DEV nud permanent", "ip link set DEV down", "ip link set DEV address 02:00:00:00:00:09",
		"sysctl -qw net.ipv4.ip_forward=0", "sysctl -qw net.ipv4.conf.DEV.rp_filter=1", "sysctl -qw net.ipv4.conf.kith0.rp_filter=1",
	} {
		if _, err := onNode("sh", "-c", strings.ReplaceAll(command, "DEV", device)); err != nil {
			t.Fatalf("%s: %v", command, err)
		}
		start := time.Now()
		for now := state(); now != before; now = state() {
			if time.Since(start) > waitTimeout {
				t.Fatalf("after %s: was\n%sis\n%s", command, before, now)
			}
		}
		t.Logf("%s: repaired after %s", command, time.Since(start).Round(time.Millisecond))
		if out, err := sharedCluster.ExecOutput(sharedCluster.Members[0].Name, "ping", "-c", "1", "-W", "20", address); err != nil {
			t.Errorf("after %s another node does not reach the pod: %s %v", command, out, err)
		}
	}
	// Docker and ufw set the iptables FORWARD policy to DROP. Pod traffic must still pass.
	if _, err := onNode("iptables", "-P", "FORWARD", "DROP"); err != nil {
		t.Fatal(err)
	}
	if out, err := sharedCluster.ExecOutput(sharedCluster.Members[0].Name, "ping", "-c", "1", "-w", "20", address); err != nil {
		t.Errorf("with the iptables FORWARD policy DROP, another node does not reach the pod: %s %v", out, err)
	}
	if _, err := onNode("iptables", "-P", "FORWARD", "ACCEPT"); err != nil {
		t.Fatal(err)
	}
	deleted := make(chan struct{})
	go func() {
		defer close(deleted)
		if _, err := sharedCluster.Kubectl(ctx, "-n", repairNamespace, "delete", "pod", "kept", "--timeout=600s"); err != nil {
			t.Error(err)
		}
	}()
	for running := true; running; {
		select {
		case <-deleted:
			running = false
		default:
			_, _ = onNode("ip", "route", "del", address) // the route may be gone already
		}
	}
	// Discard standard error, where ip complains about stale namespace names on the machine.
	out, err := onNode("sh", "-c", "(ip route show "+address+"; ip -o link show | grep "+device+") 2>/dev/null || true")
	if err != nil || strings.TrimSpace(out) != "" {
		t.Errorf("got %q (%v) after the pod was deleted, want no route or link", out, err)
	}
}
