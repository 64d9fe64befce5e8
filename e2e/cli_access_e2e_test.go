//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

const restrictedPodTemplate = `
apiVersion: v1
kind: Pod
metadata: {name: %[1]s, namespace: restricted, labels: {app: %[1]s}}
spec:
  nodeName: %[2]s
  terminationGracePeriodSeconds: 0
  containers: [{name: server, image: "registry.k8s.io/e2e-test-images/busybox:1.37.0-1", command: [/bin/busybox, nc, -ll, -p, "8080", -e, /bin/cat]}]
`

// TestCLIWorksWithinRBACLimits runs the CLI as the administrator of one namespace, as a user with the chart's read-only
// ClusterRole, and as a user who may view the agents but not exec into them.
func TestCLIWorksWithinRBACLimits(t *testing.T) {
	runInParallel(t, mostlyIdle)
	ctx := t.Context()
	undoOnCleanup(t, func(ctx context.Context) error {
		_, err := sharedCluster.Kubectl(ctx, "-n", "kith-system", "delete", "namespace,clusterrolebinding,rolebinding", "restricted", "--ignore-not-found", "--wait=false")
		return err
	})
	kubectl(ctx, t, "create", "namespace", "restricted")
	kubectl(ctx, t, "-n", "restricted", "create", "rolebinding", "restricted", "--clusterrole=admin", "--user=team")
	kubectl(ctx, t, "-n", "kith-system", "create", "rolebinding", "restricted", "--clusterrole=view", "--user=viewer")
	kubectl(ctx, t, "create", "clusterrolebinding", "restricted", "--clusterrole=kith-policy-reader", "--user=reader")
	waitServiceAccounts(ctx, t, "restricted")
	applyYAML(ctx, t, strings.ReplaceAll(denyServerIngressPolicy, "confirm", "restricted"))
	for i, name := range []string{"server", "client"} {
		applyYAML(ctx, t, fmt.Sprintf(restrictedPodTemplate, name, sharedCluster.Members[i%len(sharedCluster.Members)].Name))
	}
	kubectl(ctx, t, "-n", "restricted", "wait", "--for=condition=Ready", "pod", "--all", "--timeout=600s")
	const denied, unchecked = "restricted/client restricted/server 8080/TCP deny", "missing RBAC permission: list clusternetworkpolicies"
	for _, tt := range []struct {
		user, args string
		code       int
		want       []string
	}{
		{"team", "policy matrix -n restricted --ports 8080 -o list", 0, []string{denied, "restricted/server restricted/client 8080/TCP allow", unchecked}},
		{"team", "policy check -n restricted --from client --to server --port 8080", 0, []string{"restricted/closed", unchecked}},
		{"team", "why restricted/client restricted/server:8080", 1, []string{"restricted/closed", unchecked}},
		{"team", "why restricted/server restricted/client:8080", 2, []string{"? restricted/server", unchecked}},
		{"team", "policy matrix -A", 2, []string{"list pods at the cluster scope"}},
		{"team", "policy matrix -n kube-system", 2, []string{"list pods in namespace kube-system"}},
		{"team", "flows", 2, []string{"get daemonsets.apps in namespace kith-system"}},
		{"reader", "policy matrix -A --to restricted --ports 8080 -o list", 0, []string{denied}},
		{"reader", "why restricted/client restricted/server:8080", 1, []string{"restricted/closed"}},
		{"viewer", "flows", 1, []string{`resource "pods/exec"`}},
		{"viewer", "gossip rotate", 1, []string{`cannot get resource "secrets"`}},
		{"viewer", "test", 2, []string{`cannot get resource "endpointslices"`}},
	} {
		out, code := sharedCluster.For(t).TryKith(strings.Fields(tt.args + " --as " + tt.user)...)
		t.Logf("kith %s --as %s\n%.1500s", tt.args, tt.user, out)
		if code != tt.code || slices.ContainsFunc(tt.want, func(want string) bool { return !strings.Contains(out, want) }) {
			t.Errorf("kith %s --as %s: code %d, want %d and %q", tt.args, tt.user, code, tt.code, tt.want)
		}
		if tt.user == "reader" && strings.Contains(out, "at the cluster scope") {
			t.Errorf("kith %s: the read-only ClusterRole lacks a permission", tt.args)
		}
	}
}

// TestStatusReportsBlockedPorts checks that kith status exits with 1 and reports the problem while a node's firewall
// drops the gossip port or the WireGuard ports.
func TestStatusReportsBlockedPorts(t *testing.T) {
	fixture.SkipUnlessFull(t, "partitions the cluster twice")
	node := sharedCluster.Members[len(sharedCluster.Members)-1].Name
	// Each path has its own probe schedule, so one can still be reported for some seconds after the others have
	// recovered. Both forms of the command must therefore agree in one attempt, and no path may be unhealthy at the end.
	await := func(t *testing.T, wantCode int, want string) {
		t.Helper()
		wantPaths := " degraded paths"
		if wantCode == 0 {
			wantPaths = " 0 unhealthy"
		}
		fixture.Poller{Timeout: 2 * time.Minute, Interval: time.Second}.Await(t, fmt.Sprintf("kith status exits with %d", wantCode), func() error {
			if out, code := sharedCluster.For(t).TryKith("status"); code != wantCode || !strings.Contains(out, want) {
				return fmt.Errorf("code %d, want %d and %q\n%s", code, wantCode, want, out)
			}
			out, code := sharedCluster.For(t).TryKith("status", "--summary")
			if code != wantCode || !strings.Contains(out, want) || !strings.Contains(out, wantPaths) {
				return fmt.Errorf("with --summary: code %d, want %d, %q and %q\n%s", code, wantCode, want, wantPaths, out)
			}
			return nil
		})
	}
	await(t, 0, "")
	for _, tt := range []struct{ code, ports string }{{"GossipPortBlocked", "7950"}, {"PeersSilent", "51820-51821"}} {
		t.Run(tt.code, func(t *testing.T) {
			undoOnCleanup(t, func(context.Context) error {
				_, err := sharedCluster.ExecOutput(node, "nft", "delete table inet blocked")
				return err
			})
			runOnNode(t, node, "nft", fmt.Sprintf(`table inet blocked {
				chain in { type filter hook input priority 0; iifname != "kith*" meta l4proto { tcp, udp } th dport %[1]s drop; }
				chain out { type filter hook output priority 0; oifname != "kith*" meta l4proto { tcp, udp } th dport %[1]s drop; }
			}`, tt.ports))
			await(t, 1, "error "+tt.code+": node "+node)
		})
		await(t, 0, "")
	}
}
