package nft

import (
	"errors"
	"fmt"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/policy/ruleset"
)

// A featureProbe tests a kernel feature by adding objects that need the feature to a scratch table, which is never
// committed.
type featureProbe func(*nftables.Conn, *nftables.Table) error

// kernelRequirement is a kernel feature without which the table cannot be loaded.
type kernelRequirement struct {
	name  string // the kernel option or version to name in the error
	probe featureProbe
}

func kernelRequirements() []kernelRequirement {
	plain := nftables.Chain{Name: "plain"}
	nat := nftables.Chain{Name: "nat", Type: nftables.ChainTypeNAT, Hooknum: nftables.ChainHookPostrouting, Priority: nftables.ChainPriorityNATSource}
	return []kernelRequirement{
		{"CONFIG_NFT_CT (modules nf_conntrack, nft_ct)", ruleProbe(plain, &expr.Ct{Key: expr.CtKeySTATE, Register: firstRegister})},
		{"CONFIG_NFT_COUNTER (module nft_counter)", ruleProbe(plain, &expr.Counter{})},
		{"CONFIG_NFT_NAT (modules nft_nat, nft_chain_nat)", ruleProbe(nat, loadField(ruleset.IPSource, firstRegister), natExpr(expr.NATTypeSourceNAT, unix.NFPROTO_IPV4))},
		{"CONFIG_NFT_MASQ (module nft_masq)", ruleProbe(plain, &expr.Masq{})},
		{"sets of concatenated ranges (Linux 5.6 or newer)", func(conn *nftables.Conn, table *nftables.Table) error {
			set, err := encodeSet(table, ruleset.SpecOf(ruleset.SetSameNode4))
			if err != nil {
				return err
			}
			return conn.AddSet(set, nil)
		}},
	}
}

func ruleProbe(chain nftables.Chain, exprs ...expr.Any) featureProbe {
	return func(conn *nftables.Conn, table *nftables.Table) error {
		chain.Table = table
		conn.AddRule(&nftables.Rule{Table: table, Chain: conn.AddChain(&chain), Exprs: exprs})
		return nil
	}
}

// runProbes returns an error if the kernel rejects a table with the objects of all probes.
func (s *socket) runProbes(all ...featureProbe) error {
	var encoding error
	rejected := s.dryRun(func(conn *nftables.Conn) {
		table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "kith_probe"})
		for _, p := range all {
			encoding = errors.Join(encoding, p(conn, table))
		}
	})
	return errors.Join(encoding, rejected)
}

// checkRequirements returns one error that names every requirement the kernel does not meet, or nil.
func (s *socket) checkRequirements(all []kernelRequirement) error {
	var probes []featureProbe
	for _, r := range all {
		probes = append(probes, r.probe)
	}
	// try all probes in one dry run first, because each dry run waits for an RCU grace period
	if s.runProbes(probes...) == nil {
		return nil
	}
	switch err := s.runProbes(); {
	case errors.Is(err, unix.EPERM):
		return fmt.Errorf("nftables requires the capability NET_ADMIN in the node's network namespace: %w", err)
	case err != nil:
		return missingFeatureError("CONFIG_NF_TABLES or CONFIG_NF_TABLES_INET (module nf_tables)", err)
	}
	var missing []string
	var cause error
	for _, r := range all {
		if err := s.runProbes(r.probe); err != nil {
			missing, cause = append(missing, r.name), err
		}
	}
	if cause != nil {
		return missingFeatureError(strings.Join(missing, ", "), cause)
	}
	return nil
}

func missingFeatureError(features string, cause error) error {
	return fmt.Errorf("the kernel lacks %s; load the modules on the host, or use a kernel that has these features: %w", features, cause)
}

// UnsupportedExprs returns the optional expressions that the kernel refuses. Recent kernels do not let rules change
// packet headers in a user namespace (rootless kind, LXC).
func (t *Table) UnsupportedExprs() []ruleset.Expr {
	var rejected []ruleset.Expr
	for _, e := range []ruleset.Expr{ruleset.SetDontFragment{}, ruleset.ClampMSS{}, ruleset.SourceToServer{Field: ruleset.IPSource}} {
		exprs, err := encodeExprs(ruleset.Rule{Exprs: []ruleset.Expr{e}}, nil)
		if err != nil || t.readSocket.runProbes(ruleProbe(nftables.Chain{Name: "optional"}, withPlaceholders(exprs)...)) != nil {
			rejected = append(rejected, e)
		}
	}
	if !rejectsBeforeRouting() || t.readSocket.runProbes(ruleProbe(nftables.Chain{Name: "optional"}, unroutableExprs()...)) != nil {
		rejected = append(rejected, ruleset.Unroutable{})
	}
	return rejected
}
