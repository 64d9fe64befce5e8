package netwalk

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
)

// Rule is a rule of nftables or iptables-legacy, and the chain that contains it.
type Rule struct {
	nfnetlink.Rule
	chain nftObject
}

func (r Rule) String() string {
	if strings.HasPrefix(r.chain.table, legacyTablePrefix) {
		return fmt.Sprintf("rule %d of %s", r.Handle, r.chain.describeChain())
	}
	return fmt.Sprintf("the rule with handle %d in %s", r.Handle, r.chain.describeChain())
}

// Equal reports whether both values refer to the same rule in the kernel.
func (r Rule) Equal(other Rule) bool { return r.Handle == other.Handle && r.chain == other.chain }

// ListCommand returns the command that shows the rule with its handle or number.
func (r Rule) ListCommand() string {
	if table, isLegacy := strings.CutPrefix(r.chain.table, legacyTablePrefix); isLegacy {
		return fmt.Sprintf("%stables-legacy -t %s -nvL %s --line-numbers", r.chain.familyName(), table, r.chain.name)
	}
	return "nft -a list chain " + r.chain.String()
}

// Comment returns the rule's comment, which iptables-restore may have converted to a match.
func (r Rule) Comment() string {
	for _, x := range r.Expressions {
		if isExtension(x, "comment") {
			return x.Text(unix.NFTA_MATCH_INFO)
		}
	}
	text, _ := userdata.GetString(r.UserData, userdata.TypeComment)
	return text
}

// CommentPrefix starts the comment of each rule that Kith adds to iptables' chains.
const CommentPrefix = "kith: "

// IsFromKith reports whether Kith added the rule to a chain of iptables.
func (r Rule) IsFromKith() bool { return strings.HasPrefix(r.Comment(), CommentPrefix) }

// isExtension reports whether x is the named iptables match or target. Both kinds use the same attribute numbers.
func isExtension(x nfnetlink.Expression, name string) bool {
	return slices.Contains([]string{"match", "target"}, x.Name) && x.Text(unix.NFTA_MATCH_NAME) == name
}

func isRedirect(x nfnetlink.Expression) bool { return x.Name == "redir" || isExtension(x, "REDIRECT") }

func isCondition(x nfnetlink.Expression) bool {
	return slices.Contains([]string{"cmp", "range", "lookup", "limit", "quota", "connlimit", "match"}, x.Name) && !isExtension(x, "comment")
}

func (r Rule) isUnconditional() bool { return !slices.ContainsFunc(r.Expressions, isCondition) }

// hasStatement reports whether the rule has an nftables expression, or the equivalent iptables target.
func (r Rule) hasStatement(expression, target string) bool {
	return slices.ContainsFunc(r.Expressions, func(x nfnetlink.Expression) bool { return x.Name == expression || isExtension(x, target) })
}

func (r Rule) isRedirect() bool { return slices.ContainsFunc(r.Expressions, isRedirect) }
func (r Rule) isDNAT() bool     { return r.hasStatement("nat", "DNAT") }
func (r Rule) isTPROXY() bool   { return r.hasStatement("tproxy", "TPROXY") }

// action returns the verdict for the packets that match. A reject counts as a drop.
func (r Rule) action() verdict {
	for _, x := range r.Expressions {
		switch {
		case x.Name == "reject" || isExtension(x, "REJECT"):
			return verdict{code: verdictDrop}
		case x.Name == "immediate" && x.Uint32(unix.NFTA_IMMEDIATE_DREG) == unix.NFT_REG_VERDICT:
			return parseVerdict(x.Nested(unix.NFTA_IMMEDIATE_DATA))
		}
	}
	return verdict{code: unix.NFT_CONTINUE}
}

func parseVerdict(data nfnetlink.Attributes) verdict {
	v := data.Nested(unix.NFTA_DATA_VERDICT)
	return verdict{code: int32(v.Uint32(unix.NFTA_VERDICT_CODE)), chain: v.Text(unix.NFTA_VERDICT_CHAIN)}
}

// AcceptsInterfaces reports whether r accepts all packets of the interfaces whose names start with prefix. key is
// NFT_META_IIFNAME or NFT_META_OIFNAME.
func (r Rule) AcceptsInterfaces(key uint32, prefix string) bool {
	name, ok := r.onlyInterface(key)
	return ok && name == prefix && r.action().code == verdictAccept
}

// isolatesLibvirtBridge reports whether a drop rule is one of the two that old versions of libvirt add to FORWARD
// itself for each bridge.
func (r Rule) isolatesLibvirtBridge() bool {
	in, _ := r.onlyInterface(unix.NFT_META_IIFNAME)
	out, _ := r.onlyInterface(unix.NFT_META_OIFNAME)
	return strings.HasPrefix(cmp.Or(in, out), "virbr")
}

// onlyInterface returns the interface name that r requires, if r has no other condition. A whole name ends with a zero
// byte, and a prefix does not.
func (r Rule) onlyInterface(key uint32) (name string, ok bool) {
	if len(r.Expressions) < 3 || slices.ContainsFunc(r.Expressions[2:], isCondition) {
		return "", false
	}
	load, compare := r.Expressions[0], r.Expressions[1]
	loadsName := load.Name == "meta" && load.Uint32(unix.NFTA_META_KEY) == key
	isEquality := compare.Name == "cmp" && compare.Uint32(unix.NFTA_CMP_OP) == unix.NFT_CMP_EQ
	if !loadsName || !isEquality {
		return "", false
	}
	return string(compare.DataValue(unix.NFTA_CMP_DATA)), true
}

// rulesOf returns the rules of a chain. It omits kube-proxy's rules for Services, which can be very many.
func (f *Firewalls) rulesOf(chain nftObject) []Rule {
	if chain.name == "" || isServiceChain(chain) {
		return nil
	}
	rules, err := f.kernel.rulesByChain.get(chain, f.kernel.readRules)
	f.err = cmp.Or(f.err, err)
	return rules
}

// dropsAllMatches reports whether a rule drops every packet that it matches, either itself or by a jump to a chain that
// only logs and drops.
func (f *Firewalls) dropsAllMatches(r Rule) bool {
	v := r.action()
	for _, next := range f.rulesOf(r.chain.inSameTable(v.chain)) {
		if next.action().isFinal() {
			return next.action().code == verdictDrop && next.isUnconditional()
		}
	}
	return v.code == verdictDrop
}

// MayDrop reports whether a rule, or a chain that it leads to, drops any packet.
func (f *Firewalls) MayDrop(r Rule) bool {
	target := r.chain.inSameTable(r.action().chain)
	if target.name == "" {
		return r.action().code == verdictDrop
	}
	if _, visited := f.mayDrop[target]; !visited {
		f.mayDrop[target] = false // ends a loop
		f.mayDrop[target] = strings.HasPrefix(target.name, "KUBE-") || slices.ContainsFunc(f.rulesOf(target), f.MayDrop)
	}
	return f.mayDrop[target]
}
