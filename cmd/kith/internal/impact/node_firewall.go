package impact

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"go4.org/netipx"

	"github.com/kithnet/kith/cmd/internal/nodefirewall"
	"github.com/kithnet/kith/cmd/kith/internal/output"
	"github.com/kithnet/kith/cmd/kith/manifest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/diff"
)

// compareFirewalls adds the changes for hosts outside the cluster.
func (r *DiffReport) compareFirewalls(before, after manifest.Manifests) {
	var versions [2][]nodefirewall.Object
	for v, m := range []manifest.Manifests{before, after} {
		for _, f := range m.NodeFirewalls {
			versions[v] = append(versions[v], f.Object)
		}
	}
	var network nodefirewall.Network
	for _, endpoint := range after.Cluster.APIServer {
		network.APIServerPorts = append(network.APIServerPorts, endpoint.Port())
	}
	changes, complete := nodefirewall.Compare(versions[0], versions[1], network, time.Now())
	if r.firewallsTooComplex = !complete; !complete {
		r.omissions = append(r.omissions, "some combinations of Node labels, because the NodeFirewalls' selectors are too complex; compare fewer at a time")
	}
	for _, c := range changes {
		r.firewallChanges = append(r.firewallChanges, newFirewallChange(c))
	}
}

func newFirewallChange(from nodefirewall.Change) Change {
	line := diff.Line{Allowed: from.Allowed, Direction: policy.Ingress}
	for _, p := range from.Ports {
		line.Ports = append(line.Ports, diff.Range{Protocol: p.Protocol, First: p.First, Last: p.Last})
	}
	c := newChange(line, []string{from.Nodes}, []string{describeClients(from.From)})
	c.Ports = strings.Replace(c.Ports, "ICMP and others", "protocols without ports", 1) // ping is always allowed
	c.NodeFirewall, c.CIDRs = true, from.From
	if from.OnlyToPods {
		c.Ports += " as a hostPort or Service port"
	}
	describe := func(names []string) string {
		if len(names) == 0 {
			return "no NodeFirewall"
		}
		return "NodeFirewall " + strings.Join(names, ", ")
	}
	c.Causes = []changeCause{{Direction: c.Direction, Before: describe(from.Before), Now: describe(from.After)}}
	return c
}

// describeClients lists the CIDRs or, if that is shorter, those that they leave out.
func describeClients(cidrs []netip.Prefix) string {
	var b netipx.IPSetBuilder
	for _, cidr := range cidrs {
		b.AddPrefix(cidr)
	}
	b.Complement()
	others, _ := b.IPSet() // the CIDRs are valid
	prefix := ""
	if rest := others.Prefixes(); len(rest) == 0 {
		return "every outside host"
	} else if len(rest) < len(cidrs) {
		prefix, cidrs = "every outside host except ", rest
	}
	var texts []string
	for _, cidr := range cidrs {
		texts = append(texts, cidr.String())
	}
	return prefix + output.Abbreviate(texts)
}

// firewallNotes names the NodeFirewalls whose effect depends on an annotation.
func firewallNotes(m manifest.Manifests) (notes []string) {
	for _, f := range m.NodeFirewalls {
		switch annotation := nodefirewall.ConfirmedAnnotation + "=" + f.Management.Digest; {
		case !f.EnforcedAt(time.Now()):
			notes = append(notes, fmt.Sprintf("NodeFirewall %s is in audit mode (not enforced)", f.Name))
		case !f.AwaitsConfirmation():
		case f.Management.Confirmation == "":
			notes = append(notes, fmt.Sprintf("NodeFirewall %s is compared as if its management list were confirmed; that needs kith policy apply, or the annotation %s", f.Name, annotation))
		default:
			notes = append(notes, fmt.Sprintf("NodeFirewall %s has an outdated confirmation, so its management ports are open; it needs %s", f.Name, annotation))
		}
	}
	return notes
}
