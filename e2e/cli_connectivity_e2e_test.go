//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/basics"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// connectivityFault is a fault to inject, and the check of the `kith test` command that must detect the fault.
type connectivityFault struct {
	name         string
	kithTestArgs []string
	// inject causes the fault, and registers a cleanup that reverts it.
	inject    func(*testing.T)
	wantCheck string
	// wantText is a substring of the failed check's result.
	wantText string
}

// denyTestPortPolicy denies only port 8081, which the policy check of `kith test` expects to be allowed.
const denyTestPortPolicy = `
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: break-connectivity}
spec:
  tier: Admin
  priority: 10
  subject: {namespaces: {matchLabels: {kith.network/test: "true"}}}
  ingress: [{action: Deny, from: [{namespaces: {}}], protocols: [{tcp: {destinationPort: {number: 8081}}}]}]
`

func connectivityFaults() []connectivityFault {
	near, mid, far := sharedCluster.Members[0].Name, sharedCluster.Members[1].Name, sharedCluster.Members[2].Name
	return []connectivityFault{
		{"policy", []string{"--node=" + mid, "--only=pods,policy"}, func(t *testing.T) {
			undoOnCleanup(t, func(ctx context.Context) error {
				_, err := sharedCluster.Kubectl(ctx, "delete", "clusternetworkpolicy", "break-connectivity")
				return err
			})
			applyYAML(t.Context(), t, denyTestPortPolicy)
		}, "policy", "break-connectivity"},
		{"firewall", []string{"--node=" + mid + "," + far, "--only=pods"}, func(t *testing.T) {
			addForeignForwardRule(t, mid, `iifname { "kith0", "kith1" } tcp dport 8080 drop`)
		}, "pods", "From:" + far + " To:" + mid},
		{"large packets", []string{"--node=" + near + "," + far, "--only=pods,mtu"}, func(t *testing.T) {
			undoOnCleanup(t, func(context.Context) error {
				_, err := sharedCluster.ExecOutput(near, "nft", "delete table netdev foreign")
				return err
			})
			runOnNode(t, near, "nft", `table netdev foreign { chain out { type filter hook egress devices = { kith0, kith1 } priority 0; ip protocol tcp meta length > 1000 drop; }; }`)
		}, "mtu", "From:" + near + " To:" + far},
		{"names", []string{"--node=" + near, "--only=clusterip,dns"}, func(t *testing.T) {
			undoOnCleanup(t, func(ctx context.Context) error { return setDNSSelector(ctx, "kube-dns") })
			if err := setDNSSelector(t.Context(), "nobody"); err != nil {
				t.Fatal(err)
			}
		}, "dns", "lookup open"},
		{"kube-proxy", []string{"--node=" + far, "--only=pods,clusterip"}, func(t *testing.T) {
			undoOnCleanup(t, func(context.Context) error { return sharedCluster.Signal(far, "kube-proxy", unix.SIGCONT) })
			if err := sharedCluster.Signal(far, "kube-proxy", unix.SIGSTOP); err != nil {
				t.Fatal(err)
			}
		}, "clusterip", "From:" + far + " To:Service"},
	}
}

// TestConnectivityCommandFailsOnlyAffectedCheck checks that, for each injected fault, `kith test` fails the
// corresponding check and no other. All faults are active at once. Their nodes and ports are chosen so that no fault
// affects the `kith test` run for another fault.
func TestConnectivityCommandFailsOnlyAffectedCheck(t *testing.T) {
	program, all := sharedCluster.CLI.Path, connectivityFaults()
	all = fixture.ShortOrFull(all[:1], all)
	codes, found, failed := make([]int, len(all)), make([]basics.KithTestReport, len(all)), make([]error, len(all))
	for _, b := range all {
		b.inject(t)
	}
	var tests sync.WaitGroup
	for i, b := range all {
		tests.Go(func() {
			codes[i], found[i], failed[i] = basics.RunKithTest(t.Context(), program, sharedCluster.Kubeconfig(), append(b.kithTestArgs, "--patience=10s")...)
		})
	}
	tests.Wait()
	for i, b := range all {
		output := ""
		for _, r := range found[i].Results {
			switch {
			case r.Outcome == "failed" && r.Check == b.wantCheck:
				output += fmt.Sprintf("%+v", r)
			case r.Outcome == "failed":
				t.Errorf("fault %q: an unrelated check failed: %+v", b.name, r)
			}
		}
		if codes[i] != 1 || failed[i] != nil || !strings.Contains(output, b.wantText) {
			t.Errorf("fault %q: got exit code %d (%v), want 1 and %q in the result of check %s: %s", b.name, codes[i], failed[i], b.wantText, b.wantCheck, output)
		}
	}
	// `kith test` has deleted its namespaces by now, so `kith flows` must show their flows only with --include-tests.
	for args, want := range map[string]bool{"flows --denied": false, "flows top": false, "flows --denied --last 0 --include-tests": true} {
		if out, code := sharedCluster.For(t).TryKith(strings.Fields(args)...); code != 0 || strings.Contains(out, "kith-test-") != want {
			t.Errorf("kith %s: code %d, want test flows: %t\n%s", args, code, want, out)
		}
	}
}

// addForeignForwardRule adds a rule to a node's forward hook in a table that is not Kith's, until the test ends.
func addForeignForwardRule(t *testing.T, node, rule string) {
	t.Helper()
	undoOnCleanup(t, func(context.Context) error {
		_, err := sharedCluster.ExecOutput(node, "nft", "delete table inet foreign")
		return err
	})
	runOnNode(t, node, "nft", "table inet foreign { chain forward { type filter hook forward priority 0; "+rule+"; }; }")
}

// setDNSSelector points the kube-dns Service at the pods with the given k8s-app label.
func setDNSSelector(ctx context.Context, app string) error {
	_, err := sharedCluster.Kubectl(ctx, "-n", "kube-system", "patch", "service", "kube-dns", "-p", `{"spec":{"selector":{"k8s-app":"`+app+`"}}}`)
	return err
}
