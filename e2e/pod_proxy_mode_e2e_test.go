//go:build e2e

package e2e

import (
	"context"
	"net"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/basics"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const serverNodePortService = `
---
apiVersion: v1
kind: Service
metadata: {name: server, namespace: attacks}
spec: {type: NodePort, selector: {app: server}, ports: [{port: 80, targetPort: 8080, nodePort: 30180}]}
`

// TestServicesWorkAfterSwitchingKubeProxyMode switches kube-proxy from nftables to iptables mode, or the reverse.
// Services, NodePorts and hostPorts must work, and policies must still see the client's identity.
func TestServicesWorkAfterSwitchingKubeProxyMode(t *testing.T) {
	usual, other := sharedCluster.Proxy, cluster.IPTables
	if usual == other {
		other = cluster.NFTables
	}
	t.Cleanup(func() {
		if err := sharedCluster.SetProxy(context.Background(), usual); err != nil {
			t.Error(err)
		}
	})
	if err := sharedCluster.SetProxy(t.Context(), other); err != nil {
		t.Fatal(err)
	}
	t.Run("Services", func(t *testing.T) {
		fixture.SkipUnlessFull(t, "repeats TestBasicPodNetworkingWorks in the other mode")
		t.Parallel()
		basics.RunServiceChecks(t, &sharedCluster.Cluster, sharedCluster.CLI.Path)
	})
	t.Run("Policies", func(t *testing.T) {
		t.Parallel()
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		defer cancel()
		checkServicesUnderPolicy(ctx, t)
	})
}

// checkServicesUnderPolicy checks that the server admits only the pod "friend", and sees its pod IP, through both the
// ClusterIP and a NodePort.
func checkServicesUnderPolicy(ctx context.Context, t *testing.T) {
	a := newAttackFixture(ctx, t)
	applyYAML(ctx, t, serverNodePortService)
	service := a.kubectl(ctx, "get", "service", "server", "-o", "jsonpath={.spec.clusterIP}")
	targets := func(from string) map[string]string {
		return map[string]string{
			"the Service":         net.JoinHostPort(service, "80"),
			"its own node's port": net.JoinHostPort(nodeAddress(t, a.pods[from].node).String(), "30180"),
		}
	}
	for via, to := range targets("friend") {
		if got, want := a.observedSourceIP(ctx, "friend", to, true), a.pods["friend"].address; got != want {
			t.Errorf("want source IP %s at the server through %s, got %s", want, via, got)
		}
	}
	var denied sync.WaitGroup
	for via, to := range targets("foe") {
		denied.Go(func() {
			if got := a.observedSourceIP(ctx, "foe", to, false); got.IsValid() {
				t.Errorf("the denied pod reached the server through %s, with source IP %s", via, got)
			}
		})
	}
	for _, n := range sharedCluster.Members {
		denied.Go(func() {
			to := net.JoinHostPort(n.Addresses[0].String(), "30180")
			if out, err := sharedCluster.OutsideRun(ctx, "curl", "-sS", "-m", "3", "http://"+to+"/clientip"); err == nil {
				t.Errorf("the external host reached the server through %s, with source %s", to, out)
			}
		})
	}
	denied.Wait()
}

func nodeAddress(t *testing.T, name string) netip.Addr {
	t.Helper()
	for _, n := range sharedCluster.Members {
		if n.Name == name {
			return n.Addresses[0]
		}
	}
	t.Fatalf("there is no node %s", name)
	return netip.Addr{}
}

// observedSourceIP returns the source IP that the server sees for a request from a pod, or the zero Addr if there is no
// response. If retry is set, it waits for kube-proxy to program the Service.
func (a *attackFixture) observedSourceIP(ctx context.Context, from, to string, retry bool) netip.Addr {
	a.Helper()
	for end := time.Now().Add(hangTimeout); ; time.Sleep(200 * time.Millisecond) {
		out, answered := execClientInPod(ctx, a.T, attacksNamespace, from, "curl", "-sS", "-m", "3", "http://"+to+"/clientip")
		if seen, bad := netip.ParseAddrPort(strings.TrimSpace(out)); answered && bad == nil {
			return seen.Addr()
		}
		if !retry || time.Now().After(end) {
			return netip.Addr{}
		}
	}
}
