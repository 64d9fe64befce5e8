//go:build kernel

package datapathtest

import (
	"math/rand/v2"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/egress"
	"github.com/kithnet/kith/policy/internal/nfttest"
)

func (l *lab) compilerInput(c policy.Cluster) compiletest.Input {
	return compiletest.Input{Pods: c.Pods, Namespaces: c.Namespaces, Policies: c.Policies, Attachments: l.attachments(), Network: l.network()}
}

// gatewayRules returns a dual-stack EgressGateway for all pods, which the lab's node serves.
func gatewayRules() egress.Rules {
	o := egress.Parse(egress.Spec{
		Subject: egress.Subject{Namespaces: &metav1.LabelSelector{}}, Destinations: []string{"0.0.0.0/0", "::/0"},
		Nodes: []string{"own"}, Addresses: []string{"192.0.2.10", "2001:db8::10"},
	})
	o.Name = "billing"
	objects := egress.Resolve([]egress.EgressGateway{o})
	return egress.Rules{Node: "own", Objects: objects, LocalIPs: o.Addresses, RoutedPrefixes: egress.RoutedRanges(objects, nil), InternalCIDRs: egress.InternalRanges(localPodCIDRs), Mark: 0x4d000000}
}

func TestCompiledRulesetsRoundTripThroughNftTool(t *testing.T) {
	l := newLab(t)
	l.createUnownedTable()
	seed := int(testscale.Seed(t, uint64(time.Now().Unix())))
	for i := range testscale.Count(t, 8) {
		r := randomGenerator{rand.New(rand.NewPCG(uint64(seed+i), 2))}
		in := l.compilerInput(r.cluster(l))
		if (seed+i)%2 == 0 {
			in.Network.Egress = gatewayRules()
		}
		want := compiletest.Compile(in)
		nfttest.Reconcile(t, l.table, want)
		nfttest.CheckRuleset(t, l.table, want)
		shown := nfttest.ListAndReload(t, l.router.ns)
		other := kithtest.NewNamespace(t)
		nfttest.RunNft(t, other, want.String(), "-f", "-")
		nfttest.CheckRuleset(t, openTable(t, other), want)
		if t.Failed() {
			t.Fatalf("KITH_SEED=%d\n%s", seed+i, shown)
		}
	}
}

// TestIncrementalCommitsKeepKernelInSync applies the compiler's transaction for each of 150 random events, and checks
// that the kernel's table equals the compiler's ruleset.
func TestIncrementalCommitsKeepKernelInSync(t *testing.T) {
	l := newLab(t)
	seed := int(testscale.Seed(t, uint64(time.Now().Unix())))
	r := randomGenerator{rand.New(rand.NewPCG(uint64(seed), 3))}
	c := compile.NewCompiler()
	nfttest.MustRead(t, l.table)
	for i := range 150 {
		r.applyEvent(l, c)
		tx := c.Commit()
		if err := l.table.Apply(t.Context(), tx); err != nil {
			t.Fatalf("KITH_SEED=%d, event %d: %v\n%s", seed, i, err, tx)
		}
		if i%10 == 0 {
			nfttest.CheckRuleset(t, l.table, c.Ruleset())
		}
		if t.Failed() {
			t.Fatalf("KITH_SEED=%d, event %d\n%s", seed, i, tx)
		}
	}
	nfttest.CheckRuleset(t, l.table, c.Ruleset())
}

// applyEvent applies one random cluster event to the compiler.
func (r randomGenerator) applyEvent(l *lab, c *compile.Compiler) {
	cluster := r.cluster(l)
	pod := pickRandom(r, cluster.Pods...)
	attachment := pickRandom(r, l.attachments()...)
	switch r.IntN(12) {
	case 0:
		c.DeletePod(pod.Key())
	case 1:
		c.DeletePolicy(policy.Name{Namespace: pickRandom(r, "even", "odd", ""), Name: pickRandom(r, "policy0", "policy1", "policy2")})
	case 2:
		c.DeleteAttachment(attachment.Interface)
	case 3:
		c.ReplacePolicies(cluster.Policies)
	case 4:
		c.SetNetwork(l.network())
	case 5:
		c.ReplacePods(cluster.Pods)
	case 6, 7:
		c.PutAttachment(attachment)
	case 8:
		c.PutNamespace(pickRandom(r, cluster.Namespaces...))
	case 9:
		c.PutPod(pod)
	default:
		c.PutPolicy(pickRandom(r, cluster.Policies...))
	}
}
