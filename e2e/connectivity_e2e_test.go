//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/basics"
)

// connectivityFault is an injected fault, and the check of kith test that must detect it.
type breakage struct {
	name string
	args []string
	// inject causes the fault, and registers a cleanup that reverts it.
	breaks func(*testing.T)
	check  string
	// wantText is a substring of the failed check's result.
	says string
}

// denyOtherPort denies only the port that the policy of kith test allows.
const denyOtherPort = `
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: break-connectivity}
spec:
  tier: Admin
  priority: 10
  subject: {namespaces: {matchLabels: {kith.network/test: "true"}}}
  ingress: [{action: Deny, from: [{namespaces: {}}], protocols: [{tcp: {destinationPort: {number: 8081}}}]}]
`

func breakages() []breakage {
	near, mid, far := shared.Members[0].Name, shared.Members[1].Name, shared.Members[2].Name
	return []breakage{
		{"policy", []string{"--node=" + mid, "--only=pods,policy"}, func(t *testing.T) {
			mend(t, func(ctx context.Context) error {
				_, err := shared.Kubectl(ctx, "delete", "clusternetworkpolicy", "break-connectivity")
				return err
			})
			tiersApply(t.Context(), t, denyOtherPort)
		}, "policy", "break-connectivity"},
		{"firewall", []string{"--node=" + mid + "," + far, "--only=pods"}, func(t *testing.T) {
			foreignRule(t, mid, `iifname { "kith0", "kith1" } tcp dport 8080 drop`)
		}, "pods", "From:" + far + " To:" + mid},
		{"large packets", []string{"--node=" + near + "," + far, "--only=pods,mtu"}, func(t *testing.T) {
			mend(t, func(context.Context) error {
				_, err := shared.ExecRun(near, "nft", "delete table netdev foreign")
				return err
			})
			onNode(t, near, "nft", `table netdev foreign { chain out { type filter hook egress devices = { kith0, kith1 } priority 0; ip protocol tcp meta length > 1000 drop; }; }`)
		}, "mtu", "From:" + near + " To:" + far},
		{"names", []string{"--node=" + near, "--only=clusterip,dns"}, func(t *testing.T) {
			mend(t, func(ctx context.Context) error { return selectDNS(ctx, "kube-dns") })
			if err := selectDNS(t.Context(), "nobody"); err != nil {
				t.Fatal(err)
			}
		}, "dns", "lookup open"},
		{"kube-proxy", []string{"--node=" + far, "--only=pods,clusterip"}, func(t *testing.T) {
			mend(t, func(context.Context) error { return shared.Signal(far, "kube-proxy", unix.SIGCONT) })
			if err := shared.Signal(far, "kube-proxy", unix.SIGSTOP); err != nil {
				t.Fatal(err)
			}
		}, "clusterip", "From:" + far + " To:Service"},
	}
}

// TestKithTestFailsOnlyTheAffectedCheck checks that, for each fault, kith test fails the corresponding check and no
// other. All faults are active at once, on nodes and ports where they do not affect each other's runs.
func TestBrokenConnectivity(t *testing.T) {
	program, all := kithProgram(t.Context(), t), breakages()
	codes, found, failed := make([]int, len(all)), make([]basics.Found, len(all)), make([]error, len(all))
	for _, b := range all {
		b.breaks(t)
	}
	var tests sync.WaitGroup
	for i, b := range all {
		tests.Go(func() {
			codes[i], found[i], failed[i] = basics.KithTest(t.Context(), program, shared.Kubeconfig(), append(b.args, "--patience=10s")...)
		})
	}
	tests.Wait()
	for i, b := range all {
		said := ""
		for _, r := range found[i].Results {
			switch {
			case r.Outcome == "failed" && r.Check == b.check:
				said += fmt.Sprintf("%+v", r)
			case r.Outcome == "failed":
				t.Errorf("%s is broken, and not this: %+v", b.name, r)
			}
		}
		if codes[i] != 1 || failed[i] != nil || !strings.Contains(said, b.says) {
			t.Errorf("%s is broken: code %d, %v, want 1 and %q of %s: %s", b.name, codes[i], failed[i], b.says, b.check, said)
		}
	}
	// The test namespaces are deleted, so their flows appear only on request.
	for args, want := range map[string]bool{"flows --denied": false, "flows top": false, "flows --denied --last 0 --include-tests": true} {
		if code, out := runCLI(t, program, args); code != 0 || strings.Contains(out, "kith-test-") != want {
			t.Errorf("kith %s: code %d, want test flows: %t\n%s", args, code, want, out)
		}
	}
}

// undoOnCleanup registers f as a cleanup with a one-minute timeout, and reports its error.
func mend(t *testing.T, f func(context.Context) error) {
	t.Helper()
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err := f(ctx); err != nil {
			t.Error(err)
		}
	})
}

// addForeignForwardRule adds a rule to a node's forward hook in a table that is not Kith's, until the test ends.
func foreignRule(t *testing.T, node, rule string) {
	t.Helper()
	mend(t, func(context.Context) error {
		_, err := shared.ExecRun(node, "nft", "delete table inet foreign")
		return err
	})
	onNode(t, node, "nft", "table inet foreign { chain forward { type filter hook forward priority 0; "+rule+"; }; }")
}

// setDNSSelector points the kube-dns Service at the pods with the given k8s-app label.
func selectDNS(ctx context.Context, app string) error {
	_, err := shared.Kubectl(ctx, "-n", "kube-system", "patch", "service", "kube-dns", "-p", `{"spec":{"selector":{"k8s-app":"`+app+`"}}}`)
	return err
}
