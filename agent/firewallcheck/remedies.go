package firewallcheck

import (
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/internal/problems"
)

const (
	allInterfaces = "kith+"
	// maxListed limits the kinds of traffic that one problem names, and maxAcceptRules the commands of its remedy.
	maxListed, maxAcceptRules = 4, 24
)

// finding is the traffic that one rule or policy drops.
type finding struct {
	netwalk.Drop
	isError     bool
	traffic     []string
	acceptRules []acceptRule
	// fromKith is set if some of the traffic arrives on Kith's interfaces.
	fromKith bool
}

// acceptRule is a rule that a remedy proposes.
type acceptRule struct {
	direction string // "in" or "out"
	iface     string // a final + matches any suffix
	protocol  string // empty for all traffic
	port      uint16
}

type findings []*finding

func appendNew[T comparable](list []T, item T) []T {
	if slices.Contains(list, item) {
		return list
	}
	return append(list, item)
}

func (f *findings) add(n requirement, d netwalk.Drop) {
	i := slices.IndexFunc(*f, func(f *finding) bool { return f.DroppedBy == d.DroppedBy && f.Hook == d.Hook })
	if i < 0 {
		i, *f = len(*f), append(*f, &finding{Drop: d})
	}
	found := (*f)[i]
	found.Uncertain = found.Uncertain && d.Uncertain
	// A rule with conditions may concern only the sample's pod, so it is no evidence that all pods are cut off.
	found.isError = found.isError || !n.optional && !d.Uncertain && (d.ByDefault || n.onePort || n.ifAllowed != nil)
	found.fromKith = found.fromKith || strings.HasPrefix(n.In, "kith")
	found.traffic = appendNew(found.traffic, n.traffic)
	for _, rule := range acceptRulesFor(n, d) {
		if len(found.acceptRules) < maxAcceptRules && !slices.Contains(found.acceptRules, acceptRule{direction: rule.direction, iface: rule.iface}) {
			found.acceptRules = appendNew(found.acceptRules, rule)
		}
	}
}

// acceptRulesFor returns the rules that allow n. A port that only other nodes need stays closed to pods.
func acceptRulesFor(n requirement, d netwalk.Drop) []acceptRule {
	if d.Hook == unix.NF_INET_FORWARD {
		return []acceptRule{{direction: "in", iface: allInterfaces}, {direction: "out", iface: allInterfaces}}
	}
	rule := acceptRule{direction: "in", iface: n.In + n.Out}
	if d.Hook == unix.NF_INET_LOCAL_OUT {
		rule.direction = "out"
	}
	if rule.iface == podInterface {
		rule.iface = allInterfaces
	}
	if n.onePort && !d.Reply {
		rule.protocol, rule.port = protocolName(n.Protocol), n.Server.Port()
	}
	return []acceptRule{rule}
}

func (f *findings) problems() (all []agentapi.Problem) {
	for _, found := range *f {
		p := agentapi.Problem{Code: agentapi.CodeFirewallDropsNodeTraffic, Remedy: found.remedy()}
		if found.Hook == unix.NF_INET_FORWARD {
			p.Code = agentapi.CodeFirewallDropsPodTraffic
		}
		if !found.isError {
			p.Cause = agentapi.CauseLimitedEffect
		}
		verb := " drops "
		if found.Uncertain {
			verb = " may drop "
		}
		p.Detail = found.DroppedBy + verb + phrase.List(found.traffic, maxListed)
		all = append(all, problems.WithDefaults(p))
	}
	return all
}

// remedy ends with a shell command if one applies. It then has no final period, so that the command can be copied.
func (f *finding) remedy() string {
	const run, runAndSave = "Run on the node: ", "Run on the node, and add to the firewall's saved rules: "
	switch {
	case !f.ByDefault && f.Hook == unix.NF_INET_LOCAL_OUT:
		return "Unless this is intended, delete that rule or exempt the interfaces kith* and the pod CIDRs from it."
	case !f.ByDefault:
		return "Unless this is intended, delete that rule or exempt the interfaces kith* from it."
	case f.Table == "firewalld" && f.fromKith:
		return "Check that no stricter zone has a source range that contains pod IPs. " + run +
			"firewall-cmd --permanent --zone=trusted --add-interface=" + allInterfaces + " && firewall-cmd --reload"
	case f.Table == "firewalld":
		return "Allow this traffic in firewalld's policies. hostPorts and NodePorts also need StrictForwardPorts=no in firewalld.conf."
	case f.UFW:
		return run + f.commands(f.ufwCommand)
	case f.Legacy || f.Family != "inet" && f.Table == "filter" && f.Chain == strings.ToUpper(f.Chain):
		return runAndSave + f.commands(f.iptablesCommand)
	}
	return runAndSave + f.commands(f.nftCommand)
}

func (f *finding) commands(format func(acceptRule) string) string {
	var all []string
	for _, rule := range f.acceptRules {
		all = append(all, format(rule))
	}
	return strings.Join(all, " && ")
}

// portCondition formats the protocol and the port, if the opening has any.
func (rule acceptRule) portCondition(format string) string {
	if rule.protocol == "" {
		return ""
	}
	return fmt.Sprintf(format, rule.protocol, rule.port)
}

func (f *finding) ufwCommand(rule acceptRule) string {
	command := "ufw"
	if f.Hook == unix.NF_INET_FORWARD {
		command = "ufw route"
	}
	return fmt.Sprintf("%s allow %s on %s%s", command, rule.direction, rule.iface, rule.portCondition(" proto %s to any port %d"))
}

func (f *finding) iptablesCommand(rule acceptRule) string {
	command := f.Family + "tables-nft"
	if f.Legacy {
		command = f.Family + "tables-legacy"
	}
	if f.Table != "filter" {
		command += " -t " + f.Table
	}
	return fmt.Sprintf("%s -w -I %s -%c %s%s -j ACCEPT", command, f.Chain, rule.direction[0], rule.iface, rule.portCondition(" -p %s --dport %d"))
}

func (f *finding) nftCommand(rule acceptRule) string {
	return fmt.Sprintf("nft 'insert rule %s %s %s %cifname %q%s accept'",
		f.Family, f.Table, f.Chain, rule.direction[0], strings.Replace(rule.iface, "+", "*", 1), rule.portCondition(" %s dport %d"))
}
