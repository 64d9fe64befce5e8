//go:build kernel

package nft

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

// TestUserNamespace checks that policies are enforced and flows are recorded in a user namespace (rootless kind, LXC),
// where the kernel refuses forced socket buffer sizes and may reject rules that change headers.
func TestUserNamespace(t *testing.T) {
	const inside = "KITH_IN_USER_NAMESPACE"
	if os.Getenv(inside) == "" {
		if refused := openTable(t, kithtest.NewNamespace(t)).Unsupported(); len(refused) > 0 {
			t.Errorf("unsupported outside a user namespace: %v", refused)
		}
		root := []syscall.SysProcIDMap{{Size: 1}}
		cmd := exec.CommandContext(t.Context(), "/proc/self/exe", "-test.run=^TestUserNamespace$", "-test.v")
		cmd.Env = append(os.Environ(), inside+"=1")
		cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUSER | syscall.CLONE_NEWNET, UidMappings: root, GidMappings: root}
		out, err := cmd.CombinedOutput()
		t.Logf("%s", out)
		must(t, "run in a user namespace", err)
		return
	}
	a := newObservedLab(t, []policy.Policy{isolatingPolicy("pod0", policy.Ingress)})
	t.Logf("unsupported: %v; batches of %d bytes", openTable(t, kithtest.NewNamespace(t)).Unsupported(), a.table.maxBatchBytes)
	a.awaitMessage(a.flowRecords, "odd/pod3 → odd/pod1:80 TCP  allowed", func() {
		a.connects(a.newFlow(a.pods[3].endpoint, a.pods[1].endpoint, 0, identity.TCP, 80), longTimeout)
	})
	a.awaitDeniedRecord(func() {
		if a.connects(a.newFlow(a.pods[3].endpoint, a.pods[0].endpoint, 0, identity.TCP, 80), shortTimeout) {
			t.Fatal("the policy is not enforced")
		}
	})
	table := openTable(t, kithtest.NewNamespace(t))
	const commonWmemMax = 212992 // this host's net.core.wmem_max may be larger
	if table.maxBatchBytes > commonWmemMax {
		must(t, "shrink the send buffer", table.socket.conn.SetWriteBuffer(commonWmemMax))
		must(t, "fit batches", table.limitBatchToSendBuffer())
	}
	large, _ := rulesetWithElements(20000)
	for _, want := range []ruleset.Ruleset{large, rulesetWithManyRules()} {
		reconcileTable(t, table, want)
		checkKernelRuleset(t, table, want)
	}
}

// rulesetWithManyRules returns more rules than fit in a small send buffer, of a kind whose encoded size is
// underestimated.
func rulesetWithManyRules() ruleset.Ruleset {
	r := ruleset.Ruleset{Sets: compile.NewCompiler().Ruleset().Sets, Chains: map[string]*ruleset.Chain{}}
	lookup := ruleset.Lookup{Fields: []ruleset.Field{ruleset.InInterface, ruleset.EtherSource, ruleset.IPSource}, Set: ruleset.SetPods4}
	for i := range 150 {
		putChain(r, fmt.Sprintf("c%d", i), nil, slices.Repeat([]exprList{{lookup}}, 10)...)
	}
	return r
}

// TestErrorNamesAllMissingFeatures checks that one error names every rejected feature and no other. A lookup in a
// nonexistent set stands in for a missing module: the kernel returns ENOENT for both.
func TestErrorNamesAllMissingFeatures(t *testing.T) {
	refused := ruleProbe(nftables.Chain{Name: "plain"}, &expr.Lookup{SourceRegister: firstRegister, SetName: "missing"})
	err := openTable(t, kithtest.NewNamespace(t)).readSocket.checkRequirements(append(kernelRequirements(), kernelRequirement{"CONFIG_A", refused}, kernelRequirement{"CONFIG_B", refused}))
	if err == nil || !strings.HasPrefix(err.Error(), "the kernel lacks CONFIG_A, CONFIG_B; ") {
		t.Errorf("got %v", err)
	}
}
