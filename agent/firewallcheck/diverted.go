package firewallcheck

import (
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/policy/compile"
)

// untrackedTraffic reports the rules that exempt the pods' connections from conntrack. The samples go to the internet,
// so the rules of NodeLocal DNSCache, which name its IPs, do not match them.
func (p *planner) untrackedTraffic(firewalls *netwalk.Firewalls) (found []agentapi.Problem) {
	if !p.pod.ip.IsValid() || !p.internet.ip.IsValid() {
		return nil
	}
	for _, l := range []listener{
		{unix.IPPROTO_UDP, netip.AddrPortFrom(p.internetIP, dnsPort)},
		{unix.IPPROTO_TCP, netip.AddrPortFrom(p.internetIP, httpPort)},
		{unix.IPPROTO_TCP, netip.AddrPortFrom(p.internetIP, httpsPort)},
	} {
		if rule, ok := firewalls.FindNotrack(connection(l.protocol, p.pod, p.internet, l.Port())); ok {
			found = append(found, problems.WithDefaults(agentapi.Problem{
				Code:   agentapi.CodePodTrafficDiverted,
				Detail: rule.String() + " exempts the pods' connections to " + l.portName() + " from conntrack",
				Effect: "These connections fail if they use a Service or leave the cluster, because NAT needs conntrack.",
				Remedy: "Delete the rule, or limit it to the node's own server, as with -m addrtype --dst-type LOCAL. " +
					"Delete any rule that exempts incoming replies from that port.",
			}))
		}
	}
	return found
}

// proxiedTraffic reports the rules that may pass any connection of a pod to a transparent proxy. Such a connection
// continues from the node, without the pod's identity. A rule therefore counts unless it is known to exclude the pods.
// A NAT rule that may just as well forward a port is only a warning.
func (p *planner) proxiedTraffic(firewalls *netwalk.Firewalls) (found []agentapi.Problem) {
	listed := slices.Concat(p.self.ips, p.LocalNode().UnverifiedIPs)
	dockerResolver := netip.MustParseAddr("127.0.0.11") // kind publishes it to the pods with DNAT
	isLocal := func(ip netip.Addr) bool {
		onLoopback := ip.IsLoopback() && ip != dockerResolver
		onInterface := p.linkIndexOf[ip] != 0 && p.interfaceOf(ip) != "kube-ipvs0" // that interface has the Services' IPs
		return onLoopback || onInterface || slices.Contains(listed, ip)
	}
	everywhere := netip.PrefixFrom(p.internetIP, 0).Masked()
	mayFloat := func(ip netip.Addr) bool { return p.isOnLink(ip) || slices.Contains(p.SecondaryIPs, ip) }
	ips := netwalk.NodeIPs{IsLocal: isLocal, MayFloat: mayFloat}
	var proxies, undecided []netwalk.Rule
	for _, pods := range netwalk.PodRanges(p.PodCIDRs(), p.internetIP) {
		for _, in := range append([]string{podInterface}, compile.Devices[:]...) {
			moreProxies, moreUndecided := firewalls.FindProxies(netwalk.Traffic{From: pods, In: in, To: everywhere}, ips)
			proxies, undecided = append(proxies, moreProxies...), append(undecided, moreUndecided...)
		}
	}
	reported := map[string]bool{}
	report := func(rules []netwalk.Rule, cause agentapi.Cause, finding, effect string) {
		for _, rule := range rules {
			if !reported[rule.String()] {
				reported[rule.String()] = true
				found = append(found, problems.WithDefaults(agentapi.Problem{
					Code: agentapi.CodePodTrafficDiverted, Cause: cause, Detail: rule.String() + " " + finding, Effect: effect,
					Remedy: "For a proxy, exempt the interfaces kith* from that rule and from any rule that marks its packets. For a port forward, use DNAT of local addresses only.",
				}))
			}
		}
	}
	report(proxies, "", "can pass the pods' connections to a transparent proxy on the node",
		"These connections fail, or bypass NetworkPolicies and EgressGateways.")
	report(undecided, agentapi.CauseLimitedEffect,
		"may be a port forward or a proxy: Kith cannot judge a condition such as an ipset, a mark or a floating IP",
		"If the rule matches the pods' connections to other hosts, they fail, or bypass NetworkPolicies and EgressGateways.")
	return append(found, p.faultyPortForwards(firewalls, func(r netwalk.Rule) bool { return reported[r.String()] })...)
}

// faultyPortForwards warns of the port forwards that work for other hosts, but break connections of the node's pods.
// REDIRECT of the node's own IP times out for those pods. DNAT of any destination to a container or another host also
// takes their connections to that port.
func (p *planner) faultyPortForwards(firewalls *netwalk.Firewalls, isReported func(netwalk.Rule) bool) (found []agentapi.Problem) {
	warn := func(rules []netwalk.Rule, fault string) {
		for _, rule := range slices.DeleteFunc(rules, isReported) {
			found = appendNew(found, problems.WithDefaults(agentapi.Problem{
				Code: agentapi.CodePodTrafficDiverted, Cause: agentapi.CauseLimitedEffect, Detail: rule.String() + " " + fault,
				Remedy: "To forward a port of the node, use DNAT with -m addrtype --dst-type LOCAL, or with fib daddr type local. In firewalld, use a rich rule with a destination address.",
			}))
		}
	}
	self := p.LocalNode()
	ips := slices.DeleteFunc(slices.Concat(self.Addresses, self.UnverifiedIPs, self.SecondaryIPs), func(ip netip.Addr) bool { return !p.inFamily(ip) })
	for _, pods := range netwalk.PodRanges(self.PodCIDRs, p.internetIP) {
		to := func(ip netip.Addr) netwalk.Traffic {
			return netwalk.Traffic{From: pods, In: podInterface, To: netip.PrefixFrom(ip, ip.BitLen())}
		}
		warn(firewalls.FindDNAT(to(p.internetIP)), "also forwards the pods' connections to other hosts, because it applies to any destination")
		for _, ip := range ips {
			warn(firewalls.FindRedirects(to(ip)), "drops the pods' connections to a port of the node, because REDIRECT needs an address on their interfaces")
		}
	}
	return found
}
