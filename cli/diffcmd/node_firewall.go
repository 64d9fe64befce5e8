package diffcmd

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"go4.org/netipx"

	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/diff"
	"github.com/kithnet/kith/policy/nodefirewall"
)

// compareFirewalls adds to r how two versions of the NodeFirewalls differ for hosts outside the cluster.
func (r *DiffReport) compareFirewalls(before, after []nodefirewall.NodeFirewall, apiServer []netip.AddrPort) {
	var network nodefirewall.Network
	for _, endpoint := range apiServer {
		network.APIServerPorts = append(network.APIServerPorts, endpoint.Port())
	}
	changes, complete := nodefirewall.Compare(before, after, network, time.Now())
	if !complete {
		r.markInconclusive("some combinations of Node labels, because the NodeFirewalls' selectors or destinations are too complex; compare fewer at a time")
	}
	for _, c := range changes {
		r.firewallChanges = append(r.firewallChanges, newFirewallChange(c))
	}
}

func newFirewallChange(from nodefirewall.Change) Change {
	line := diff.Line{Allowed: from.Allowed, Direction: policy.Ingress}
	for _, p := range from.Ports {
		line.Ports = append(line.Ports, diff.PortRange{Protocol: p.Protocol, First: p.First, Last: p.Last})
	}
	c := newChange(line, []string{from.Nodes.String()}, []string{describeAddresses(from.From, "every outside", "host")})
	c.Ports = strings.Replace(c.Ports, "ICMP and others", "protocols without ports", 1) // ping is always allowed
	c.NodeFirewall, c.CIDRs = true, from.From
	if c.Destinations = from.To; from.To != nil {
		c.Ports += " at " + describeAddresses(from.To, "every", "address")
	}
	if from.OnlyToPods {
		c.Ports += " as a hostPort or Service port"
	}
	describe := func(names []string) string {
		if len(names) == 0 {
			return "no NodeFirewall"
		}
		return "NodeFirewall " + strings.Join(names, ", ")
	}
	c.Causes = []changeCause{{Direction: c.Direction, Before: describe(from.Before), After: describe(from.After)}}
	return c
}

// describeAddresses lists the CIDRs or, if that is shorter, the rest of their IP families. The words every and noun
// describe all addresses. The name of the IP family goes between them, if the CIDRs have only one.
func describeAddresses(cidrs []netip.Prefix, every, noun string) string {
	var b netipx.IPSetBuilder
	b.Complement()
	switch {
	case !slices.ContainsFunc(cidrs, func(p netip.Prefix) bool { return p.Addr().Is6() }):
		b.RemovePrefix(netip.PrefixFrom(netip.IPv6Unspecified(), 0))
		every += " IPv4"
	case !slices.ContainsFunc(cidrs, func(p netip.Prefix) bool { return p.Addr().Is4() }):
		b.RemovePrefix(netip.PrefixFrom(netip.IPv4Unspecified(), 0))
		every += " IPv6"
	}
	for _, cidr := range cidrs {
		b.RemovePrefix(cidr)
	}
	peers, _ := b.IPSet() // the CIDRs are valid
	all, prefix := every+" "+noun, ""
	if rest := peers.Prefixes(); len(rest) == 0 {
		return all
	} else if len(rest) < len(cidrs) {
		prefix, cidrs = all+" except ", rest
	}
	var texts []string
	for _, cidr := range cidrs {
		texts = append(texts, cidr.String())
	}
	return prefix + output.Abbreviate(texts)
}

// firewallsToCompare returns the NodeFirewalls of m, with a note for each one whose effect depends on an annotation. If
// neither m nor other has a confirmation annotation, every management list counts as confirmed, because the annotations
// are then presumably kept only in the cluster. So does an edited list whose confirmed version is not in other.
func firewallsToCompare(m, other manifest.Manifests) (objects []nodefirewall.NodeFirewall, notes []string) {
	confirmedInFiles := slices.ContainsFunc(slices.Concat(m.NodeFirewalls, other.NodeFirewalls), func(f manifest.NodeFirewall) bool { return f.Management.Confirmation != "" })
	for _, f := range m.NodeFirewalls {
		confirmed := slices.IndexFunc(other.NodeFirewalls, func(o manifest.NodeFirewall) bool {
			return o.Name == f.Name && o.Management.Digest == f.Management.Confirmation
		})
		switch annotation := fmt.Sprintf("%s: %q", nodefirewall.ConfirmedAnnotation, f.Management.Digest); {
		case !f.EnforcedAt(time.Now()):
			notes = append(notes, fmt.Sprintf("NodeFirewall %s is in audit mode (not enforced)", f.Name))
		case !f.AwaitsConfirmation():
		case f.HasLostList() && confirmed >= 0:
			if f.Management.LastConfirmed = other.NodeFirewalls[confirmed].Restriction(); f.AwaitsConfirmation() {
				notes = append(notes, fmt.Sprintf("NodeFirewall %s lacks the annotation %s, so %s", f.Name, annotation, f.UnconfirmedEffect()))
			}
		case confirmedInFiles && !f.HasLostList():
			notes = append(notes, fmt.Sprintf("NodeFirewall %s lacks the annotation %s, so %s", f.Name, annotation, f.UnconfirmedEffect()))
		default:
			f.Management.Confirmation = f.Management.Digest
			notes = append(notes, fmt.Sprintf("NodeFirewall %s is compared as if its management list were confirmed; that needs kith policy apply, or the annotation %s", f.Name, annotation))
		}
		objects = append(objects, f.NodeFirewall)
	}
	return objects, notes
}
