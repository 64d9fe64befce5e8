package netwalk

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables/userdata"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/nfnetlink"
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

// FilterChain returns the rules of a built-in chain in the filter table of iptables-nft. Only rules[:end] precede the
// chain's default verdict, which is its policy or a rule that drops all packets, with the catch-all rules before either.
func (f *Firewalls) FilterChain(name string) (rules []Rule, end int, dropsByDefault bool) {
	for _, chains := range f.kernel.chainsByHook {
		for _, c := range chains {
			if c.nftObject == (nftObject{f.kernel.family, "filter", name}) {
				rules, dropsByDefault = f.rulesOf(c.nftObject), c.policyDrop
			}
		}
	}
	end = slices.IndexFunc(rules, func(r Rule) bool { return r.isUnconditional() && f.dropsAllMatches(r) })
	if end < 0 && !dropsByDefault {
		return rules, len(rules), false
	} else if end < 0 {
		end = len(rules)
	}
	for i, r := range slices.Backward(rules[:end]) {
		isBroad, isCatchAll := r.breadth()
		if isCatchAll && f.dropsAllMatches(r) {
			end = i
		} else if f.MayDrop(r) && (!isBroad || !f.dropsAllMatches(r)) {
			break
		}
	}
	return rules, end, true
}

// breadth reports whether r matches only by protocol and by the states NEW and INVALID, and whether it then catches all
// new TCP or UDP connections. Firewalls split their default verdict in that way, to send a fitting rejection.
func (r Rule) breadth() (isBroad, isCatchAll bool) {
	isCatchAll = true
	for i, x := range r.Expressions {
		info := cStruct(x.Bytes(unix.NFTA_MATCH_INFO))
		switch {
		case !isCondition(x):
		case x.Name == "cmp" && x.Uint32(unix.NFTA_CMP_OP) == unix.NFT_CMP_EQ && i > 0 && loadsProtocol(r.Expressions[i-1]):
			isCatchAll = isCatchAll && slices.ContainsFunc(x.DataValue(unix.NFTA_CMP_DATA), func(p byte) bool { return p == unix.IPPROTO_TCP || p == unix.IPPROTO_UDP })
		case isExtension(x, "conntrack") && info.u16(conntrackOptions)&^conntrackStateAlias == conntrackByState &&
			info.u16(conntrackInvert) == 0 && info.u16(conntrackStates)&^(stateNew|stateInvalid) == 0:
			isCatchAll = isCatchAll && info.u16(conntrackStates)&stateNew != 0
		default:
			return false, false
		}
	}
	return true, isCatchAll
}

// loadsProtocol reports whether x loads the transport protocol, in either of the encodings of iptables-nft.
func loadsProtocol(x nfnetlink.Expression) bool {
	const ipv4Protocol = 9 // the offset in the header
	return x.Name == "meta" && x.Uint32(unix.NFTA_META_KEY) == unix.NFT_META_L4PROTO ||
		x.Name == "payload" && x.Uint32(unix.NFTA_PAYLOAD_BASE) == unix.NFT_PAYLOAD_NETWORK_HEADER && x.Uint32(unix.NFTA_PAYLOAD_OFFSET) == ipv4Protocol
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
		isBroad, _ := next.breadth()
		if isPartOfDefault := isBroad && !next.isUnconditional() && next.action().code == verdictDrop; next.action().isFinal() && !isPartOfDefault {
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
