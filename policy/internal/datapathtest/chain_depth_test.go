package datapathtest

import (
	"fmt"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/random"
	"github.com/kithnet/kith/policy/ruleset"
)

// deepestCluster returns a cluster whose pod needs every kind of nested chain in both passes: scheduled policies of
// each tier, with domains on a port, and with enough port ranges for a port dispatch.
func deepestCluster() policy.Cluster {
	c := policy.Cluster{
		Nodes:      []policy.Node{{Name: "one", PodCIDRs: kithtest.Prefixes("10.244.1.0/24")}},
		Namespaces: []identity.Namespace{{Name: "shop"}},
		Pods: []identity.Pod{{
			Namespace: "shop", Name: "web", Addresses: kithtest.Addrs("10.244.1.5"), PendingLabels: new(identity.MakeLabels(labels.Set{"app": "0"})),
		}},
	}
	for tier, actions := range map[policy.Tier][]policy.Action{
		policy.Admin: {policy.Deny, policy.Accept}, policy.NetworkPolicy: {policy.Accept}, policy.Baseline: {policy.Deny, policy.Accept},
	} {
		var rules policy.Rules
		for _, action := range actions {
			for i := range uint16(8) {
				peers := []policy.Peer{
					{Namespaces: labels.Everything(), Pods: labels.SelectorFromSet(labels.Set{"app": fmt.Sprint(i)})},
					{Domains: []policy.Domain{policy.Domain(fmt.Sprintf("host%d.example.com", i))}},
				}
				rules = append(rules, policy.Rule{Action: action, Peers: peers, Ports: []policy.Port{{Protocol: identity.TCP, First: 100*i + 1, Last: 100*i + 50}}})
			}
		}
		p := policy.Policy{Tier: tier, Name: tier.String(), Namespaces: labels.Everything(), Subject: labels.Everything(), Egress: &rules}
		p.Window.Until = time.Unix(4_000_000_000+int64(tier), 0)
		if tier == policy.NetworkPolicy {
			p.Namespace, p.Window.Until = "shop", time.Unix(3_000_000_000, 0)
		}
		c.Policies = append(c.Policies, p)
	}
	return c
}

func rulesetWithLogging(c policy.Cluster) ruleset.Ruleset {
	in := compiletest.NodeInput(c, c.Nodes[0].Name)
	in.Network.LogDenials = true
	return compiletest.Compile(in)
}

// validation describes the kernel's walk of a table at a commit (nft_table_validate). It follows each jump and goto,
// whether or not a packet can take it.
type validation struct{ depth, rulesVisited int }

func validationOf(table ruleset.Ruleset) (all validation) {
	known := map[string]validation{}
	var walk func(chain string) validation
	walk = func(chain string) validation {
		v, isKnown := known[chain]
		if isKnown {
			return v
		}
		v.rulesVisited = len(table.Chains[chain].Rules)
		for _, target := range targetsOf(table, chain) {
			below := walk(target)
			v = validation{max(v.depth, below.depth+1), v.rulesVisited + below.rulesVisited}
		}
		known[chain] = v
		return v
	}
	for name, chain := range table.Chains {
		if v := walk(name); chain.Hook != nil {
			all = validation{max(all.depth, v.depth), all.rulesVisited + v.rulesVisited}
		}
	}
	return all
}

func targetsOf(table ruleset.Ruleset, chain string) (targets []string) {
	add := func(v ruleset.Verdict) {
		if v.Chain != "" {
			targets = append(targets, v.Chain)
		}
	}
	for _, rule := range table.Chains[chain].Rules {
		for _, e := range rule.Exprs {
			switch e := e.(type) {
			case ruleset.Verdict:
				add(e)
			case ruleset.VerdictMap:
				for _, value := range table.Sets[e.Map].Elements {
					add(value.Verdict)
				}
			}
		}
	}
	return targets
}

func TestNoRulesetNestsMoreChainsThanTheKernelAllows(t *testing.T) {
	const want = 12 // the kernel allows 15 levels below a base chain (NFT_JUMP_STACK_SIZE)
	if got := validationOf(rulesetWithLogging(deepestCluster())).depth; got != want {
		t.Errorf("got %d levels of chains, want %d", got, want)
	}
	for seed := range testscale.Seeds(t, 100) {
		c := random.Cluster(random.New(seed))
		for i := range c.Policies {
			c.Policies[i].Window.Until = time.Unix(4_000_000_000, 0)
		}
		for i := range c.Pods {
			c.Pods[i].PendingLabels = new(identity.MakeLabels(c.Pods[0].Labels))
		}
		if got := validationOf(rulesetWithLogging(c)).depth; got > want {
			t.Fatalf("KITH_SEED=%d: got %d levels of chains, want at most the %d of deepestCluster", seed, got, want)
		}
	}
}

func TestFirstPassAtMostTriplesTheKernelsValidation(t *testing.T) {
	c := deepestCluster()
	with := validationOf(rulesetWithLogging(c)).rulesVisited
	c.Pods[0].PendingLabels = nil
	without := validationOf(rulesetWithLogging(c)).rulesVisited
	if with <= without || with > 3*without {
		t.Errorf("got %d visits of rules with a first pass, want between one and three times the %d without it", with, without)
	}
}
