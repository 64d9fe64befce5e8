//go:build kernel

package nft

import (
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/kithtest"

	"github.com/google/go-cmp/cmp"
	"github.com/vishvananda/netns"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

func (l *lab) compilerInput(c policy.Cluster) compile.Input {
	return compile.Input{Pods: c.Pods, Namespaces: c.Namespaces, Policies: c.Policies, Attachments: l.attachments(), Network: l.network()}
}

// listAndReload returns the output of "nft list ruleset", after checking that it loads into a new namespace and lists
// identically there.
func listAndReload(t testing.TB, ns netns.NsHandle) string {
	t.Helper()
	shown := runNft(t, ns, "", "--stateless", "list", "ruleset")
	// the host's nft must be able to list it too, whatever KITH_NFT selects
	runInNamespace(t, "nft", ns, "", "list", "ruleset")
	again := kithtest.NewNamespace(t)
	runNft(t, again, shown, "-f", "-")
	if diff := cmp.Diff(shown, runNft(t, again, "", "--stateless", "list", "ruleset")); diff != "" {
		t.Errorf("the listing changed after reloading it (-first +second):\n%s", diff)
	}
	return shown
}

func TestCompiledRulesetsPrintAndLoad(t *testing.T) {
	l := newLab(t, withoutOwner())
	seed := intFromEnv(t, "KITH_SEED", int(time.Now().Unix()))
	for i := range intFromEnv(t, "KITH_CLUSTERS", 8) {
		r := randomGenerator{rand.New(rand.NewPCG(uint64(seed+i), 2))}
		want := compile.Compile(l.compilerInput(r.cluster(l)))
		reconcileTable(t, l.table, want)
		checkKernelRuleset(t, l.table, want)
		shown := listAndReload(t, l.router.ns)
		other := kithtest.NewNamespace(t)
		runNft(t, other, want.String(), "-f", "-")
		checkKernelRuleset(t, openTable(t, other, withoutOwner()), want)
		if t.Failed() {
			t.Fatalf("KITH_SEED=%d KITH_CLUSTERS=1\n%s", seed+i, shown)
		}
	}
}

// TestGoldenRulesetsRoundTrip loads each of the compiler's golden files with the nft tool, copies the table to another
// namespace with Read and Apply, and checks that the copy prints as the golden file.
func TestGoldenRulesetsRoundTrip(t *testing.T) {
	runNft(t, kithtest.NewNamespace(t), "", "--version")
	files, err := filepath.Glob("../compile/testdata/*.nft")
	must(t, "find golden files", err)
	if len(files) == 0 {
		t.Fatal("the compiler's golden files are not here")
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			golden, err := os.ReadFile(file)
			must(t, "read", err)
			byTool, byUs := kithtest.NewNamespace(t), kithtest.NewNamespace(t)
			runNft(t, byTool, string(golden), "-f", "-")
			reconcileTable(t, openTable(t, byUs, withoutOwner()), mustRead(t, openTable(t, byTool, withoutOwner())))
			if diff := cmp.Diff(string(golden), readRulesetText(t, byUs)); diff != "" {
				t.Errorf("copied table (-golden +got):\n%s", diff)
			}
			listAndReload(t, byUs)
		})
	}
}

// TestUpgradeRemovesOldSetNames checks that an agent converts the table of an older version (testdata/older.nft), whose
// sets have other names, and leaves none of the old sets behind.
func TestUpgradeRemovesOldSetNames(t *testing.T) {
	runNft(t, kithtest.NewNamespace(t), "", "--version")
	older, err := os.ReadFile("testdata/older.nft")
	must(t, "read the older table", err)
	golden, err := os.ReadFile("../compile/testdata/domains.nft")
	must(t, "read the golden file", err)
	ns, other := kithtest.NewNamespace(t), kithtest.NewNamespace(t)
	runNft(t, ns, string(older), "-f", "-")
	runNft(t, other, string(golden), "-f", "-")
	if readRulesetText(t, ns) == readRulesetText(t, other) {
		t.Fatal("the older table equals the current one, so the test checks nothing")
	}
	reconcileTable(t, openTable(t, ns, withoutOwner()), mustRead(t, openTable(t, other, withoutOwner())))
	if diff := cmp.Diff(string(golden), readRulesetText(t, ns)); diff != "" {
		t.Errorf("table after the upgrade (-want +got):\n%s", diff)
	}
	if sets := strings.Count(runNft(t, ns, "", "list", "ruleset"), "\tset "); sets != strings.Count(string(golden), "\tset ") {
		t.Errorf("got %d sets, want as many as in the golden file", sets)
	}
}

func readRulesetText(t testing.TB, ns netns.NsHandle) string {
	t.Helper()
	have := mustRead(t, openTable(t, ns, withoutOwner()))
	return have.String()
}

// TestIncrementalCommitsKeepKernelInSync applies the compiler's transaction for each of 150 random events, and checks
// that the kernel's table equals the compiler's ruleset.
func TestIncrementalCommitsKeepKernelInSync(t *testing.T) {
	l := newLab(t)
	seed := intFromEnv(t, "KITH_SEED", int(time.Now().Unix()))
	r := randomGenerator{rand.New(rand.NewPCG(uint64(seed), 3))}
	c := compile.NewCompiler()
	mustRead(t, l.table)
	for i := range 150 {
		r.applyEvent(l, c)
		tx := c.Commit()
		if err := l.table.Apply(t.Context(), tx); err != nil {
			t.Fatalf("KITH_SEED=%d, event %d: %v\n%s", seed, i, err, tx)
		}
		if i%10 == 0 {
			checkKernelRuleset(t, l.table, c.Ruleset())
		}
		if t.Failed() {
			t.Fatalf("KITH_SEED=%d, event %d\n%s", seed, i, tx)
		}
	}
	checkKernelRuleset(t, l.table, c.Ruleset())
}

// applyEvent applies one random cluster event to the compiler.
func (r randomGenerator) applyEvent(l *lab, c *compile.Compiler) {
	now := r.cluster(l)
	pod := pickRandom(r, now.Pods...)
	attachment := pickRandom(r, l.attachments()...)
	switch r.IntN(12) {
	case 0:
		c.DeletePod(pod.Key())
	case 1:
		c.DeletePolicy(policy.Name{Namespace: pickRandom(r, "even", "odd", ""), Name: pickRandom(r, "policy0", "policy1", "policy2")})
	case 2:
		c.DeleteAttachment(attachment.Interface)
	case 3:
		c.ReplacePolicies(now.Policies)
	case 4:
		c.SetNetwork(l.network())
	case 5:
		c.ReplacePods(now.Pods)
	case 6, 7:
		c.PutAttachment(attachment)
	case 8:
		c.PutNamespace(pickRandom(r, now.Namespaces...))
	case 9:
		c.PutPod(pod)
	default:
		c.PutPolicy(pickRandom(r, now.Policies...))
	}
}
