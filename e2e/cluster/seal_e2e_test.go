//go:build e2e

package cluster

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/artifacts"
)

const (
	// unroutedAddresses are in the lab's ranges, but only a node's default routes match them.
	unroutedAddresses = "10.89.255.99 fd00:89:0:ff::99"

	// arrivalsRuleset records the destination of every packet that enters a network namespace.
	arrivalsRuleset = `table inet arrivals {
		set v4 { type ipv4_addr; flags dynamic; }
		set v6 { type ipv6_addr; flags dynamic; }
		chain record { type filter hook prerouting priority raw; add @v4 { ip daddr }; add @v6 { ip6 daddr }; }
	}`

	masqueradingNetwork = `{"cniVersion": "1.0.0", "name": "seal", "plugins": [{"type": "ptp", "ipMasq": true, "ipam": {
		"type": "host-local", "ranges": [[{"subnet": "10.244.0.0/26"}], [{"subnet": "fd00:10:244::/64"}]],
		"routes": [{"dst": "0.0.0.0/0"}, {"dst": "::/0"}]}}]}`
)

// TestPodPacketsToUnroutedAddressesDoNotReachHost has two controls: the pod reaches the host's own IPs, and its packets
// to the unrouted addresses arrive once the seal is removed.
func TestPodPacketsToUnroutedAddressesDoNotReachHost(t *testing.T) {
	dir, set := isolateHost(t, artifacts.Tests)
	c, err := Up(t.Context(), dir, Spec{Name: "seal", Nodes: 1, CNI: None, Stack: Dual, Owner: CurrentProcess()}, set, t.Output())
	if c != nil {
		defer func() { requireSuccess(t, c.Down()) }()
	}
	requireSuccess(t, err)
	conflist := filepath.Join(c.NodeDir(c.Members[0].Name), "cni-conf", "10-seal.conflist")
	requireSuccess(t, os.WriteFile(conflist, []byte(masqueradingNetwork), 0o644))
	awaitKubectl := func(args ...string) {
		t.Helper()
		requireSuccess(t, poll(t.Context(), 5*time.Minute, func(ctx context.Context) error {
			_, err := c.Kubectl(ctx, args...)
			return err
		}))
	}
	// The API server rejects the pod until its service account exists, and exec fails until the pod runs.
	awaitKubectl("run", "sender", "--image", artifacts.BusyboxImage, "--", "sleep", "3600")
	inPod := func(script string) { awaitKubectl("exec", "sender", "--", "sh", "-ec", script) }

	if got := strayArrivals(t, c, inPod); got != "" {
		t.Errorf("the host received packets for %s", got)
	}
	requireSuccess(t, runScript(c.underlayNetns(), "nft flush ruleset"))
	if got := strayArrivals(t, c, inPod); got != unroutedAddresses {
		t.Errorf("without the seal, the host received packets for %q, want %q", got, unroutedAddresses)
	}
}

func TestOpenClusterPassesUnroutedPacketsToHost(t *testing.T) {
	c := newClusterWithoutNodes(t)
	c.Open = true
	requireSuccess(t, c.makeNetwork(t.Context()))
	if got := strayArrivals(t, c, onExternalHost(t, c)); got != unroutedAddresses {
		t.Errorf("the host received packets for %q, want %q", got, unroutedAddresses)
	}
}

func TestEitherFamilySealsTheCluster(t *testing.T) {
	for _, missing := range []string{"bridge", "netdev"} {
		t.Run("without "+missing, func(t *testing.T) {
			c := newClusterWithoutNodes(t)
			hideNftFamilies(t, missing)
			requireSuccess(t, c.makeNetwork(t.Context()))
			if got := strayArrivals(t, c, onExternalHost(t, c)); got != "" {
				t.Errorf("the host received packets for %s", got)
			}
		})
	}
}

func TestClusterDoesNotStartUnsealed(t *testing.T) {
	c := newClusterWithoutNodes(t)
	hideNftFamilies(t, "bridge|netdev")
	if err := c.makeNetwork(t.Context()); err == nil || !strings.Contains(err.Error(), "cannot be sealed") {
		t.Errorf("got %v, want an error about the seal", err)
	}
	if up, err := commandOutput(exec.Command("ip", "link", "show", "up")); err != nil || up != "" {
		t.Errorf("got these links up (%v), want none:\n%s", err, up)
	}
}

// hideNftFamilies imitates a kernel without the families that match a pattern, with a wrapper around nft.
func hideNftFamilies(t *testing.T, pattern string) {
	dir := t.TempDir()
	script := "#!/bin/sh\n! echo \"$1\" | grep -qE '^table (" + pattern + ")' && PATH=${PATH#*:} exec nft \"$@\"\n"
	requireSuccess(t, os.WriteFile(filepath.Join(dir, "nft"), []byte(script), 0o755))
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
}

// newClusterWithoutNodes returns a cluster on an isolated host that is ready for makeNetwork.
func newClusterWithoutNodes(t *testing.T) *Cluster {
	dir, set := isolateHost(t, artifacts.MachineCheck)
	spec := Spec{Name: "nonodes", Stack: Dual, Owner: CurrentProcess()}
	c := &Cluster{Spec: spec, Set: set, dir: filepath.Join(dir, spec.Name), progress: t.Output()}
	requireSuccess(t, c.claimName(t.Context()))
	t.Cleanup(func() { requireSuccess(t, c.Down()) })
	return c
}

func onExternalHost(t *testing.T, c *Cluster) func(script string) {
	return func(script string) { requireSuccess(t, runScript(c.outsideNetns(), script)) }
}

func enterNewNetns(t *testing.T) {
	t.Helper()
	runtime.LockOSThread() // never unlocked, so that no other goroutine runs in the namespace
	requireSuccess(t, unix.Unshare(unix.CLONE_NEWNET))
}

// isolateHost moves the test's goroutine to a new network namespace, which becomes the host of the test's cluster. No
// packet can therefore reach the real host. It returns the directory and the artifacts for the cluster.
func isolateHost(t *testing.T, purpose artifacts.Purpose) (string, artifacts.Set) {
	t.Helper()
	builder, err := artifacts.New(t.Output())
	requireSuccess(t, err)
	set, err := builder.ClusterSet(t.Context(), purpose)
	requireSuccess(t, err)
	enterNewNetns(t)
	_, err = commandOutput(exec.Command("nft", arrivalsRuleset))
	requireSuccess(t, err)
	return filepath.Join(builder.Cache, "run"), set
}

// strayArrivals pings unroutedAddresses with run, and returns the ones for which the host has received a packet. It
// pings the host before, to resolve the neighbors, and afterwards, to wait for the packets in flight.
func strayArrivals(t *testing.T, c *Cluster, run func(script string)) string {
	t.Helper()
	host := c.MachineAddresses()
	pingHost := fmt.Sprintf("ping -c1 -w30 %s; ping -c1 -w30 %s", host[0], host[1])
	run(fmt.Sprintf("%s; for ip in %s; do ping -c1 -W1 $ip & done; wait; %[1]s", pingHost, unroutedAddresses))
	seen, err := commandOutput(exec.Command("nft", "list table inet arrivals"))
	requireSuccess(t, err)
	missing := func(ip string) bool { return !strings.Contains(seen, ip) }
	return strings.Join(slices.DeleteFunc(strings.Fields(unroutedAddresses), missing), " ")
}

// requireSuccess is fixture.Must, which these tests cannot use because package fixture imports this package.
func requireSuccess(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
