package diff

import (
	"cmp"
	"net/netip"
	"slices"

	"go4.org/netipx"

	"github.com/kithnet/kith/policy"
)

// linkLocalPrefixes returns the link-local ranges. policy.Decide treats IPs in these ranges as belonging to the pod's
// own node, except for the IPs in cloudMetadataPrefix.
func linkLocalPrefixes() []netip.Prefix {
	return []netip.Prefix{netip.MustParsePrefix("169.254.0.0/16"), netip.MustParsePrefix("fe80::/10")}
}

func cloudMetadataPrefix() netip.Prefix { return netip.MustParsePrefix("169.254.169.0/24") }

// linkLocalFlag returns 1 if a is a link-local IP that counts as the pod's own node, and 0 otherwise. The result is
// used as addrClass.roleFlags.
func linkLocalFlag(a netip.Addr) uint8 {
	if policy.IsNodeLocal(a) {
		return 1
	}
	return 0
}

// collectNetworks splits the address space outside the cluster at the boundaries of the policies' CIDRs. It adds one
// Endpoint per CIDR, which represents that CIDR minus the narrower ones inside it.
func (d *differ) collectNetworks() {
	named := map[netip.Prefix]bool{}
	for _, sn := range d.snapshots {
		for _, b := range sn.refs.blocks {
			named[b.CIDR.Masked()] = true
			for _, e := range b.Except {
				named[e.Masked()] = true
			}
		}
	}
	for _, p := range append(linkLocalPrefixes(), cloudMetadataPrefix(), netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)) {
		if !named[p] {
			named[p] = false // add the CIDR, marked as not referenced by any policy
		}
	}
	var all []*Endpoint
	for p, byPolicy := range named {
		all = append(all, &Endpoint{Type: Network, Name: p.String(), prefix: p, unreferenced: !byPolicy && p.Bits() > 0, classIDs: unsetIndexes(), nodeIDs: unsetIndexes()})
	}
	slices.SortFunc(all, func(a, b *Endpoint) int { return a.prefix.Compare(b.prefix) })
	taken := d.collectClusterAddrs()
	var enclosing []*Endpoint // stack of enclosing CIDRs, widest first
	for i, e := range all {
		e.networkIndex = i
		for len(enclosing) > 0 && !enclosing[len(enclosing)-1].prefix.Contains(e.prefix.Addr()) {
			enclosing = enclosing[:len(enclosing)-1]
		}
		if len(enclosing) > 0 {
			e.supernet = enclosing[len(enclosing)-1]
			e.supernet.subnets = append(e.supernet.subnets, e)
		}
		enclosing = append(enclosing, e)
	}
	for _, e := range all {
		f := familyIndex(e.prefix.Addr())
		sample, ok := taken.findExternalAddr(e)
		if !ok {
			continue
		}
		e.sampleAddrs[f] = sample
		for v, sn := range d.snapshots {
			e.classIDs[v][f] = sn.internClass(&addrClass{endpointType: Network, roleFlags: linkLocalFlag(sample), address: sample})
		}
		d.endpoints = append(d.endpoints, e)
	}
}

// collectDomains adds an Endpoint for each domain name in a rule. For evaluation, the name is assumed to resolve to an
// external IP that no CIDR rule matches, other than a /0 rule.
func (d *differ) collectDomains() {
	var samples [2]netip.Addr
	for _, e := range d.endpoints {
		if e.Type == Network && e.prefix.Bits() == 0 {
			samples[familyIndex(e.prefix.Addr())] = e.sampleAddrs[familyIndex(e.prefix.Addr())]
		}
	}
	known := map[policy.Domain]bool{}
	for _, sn := range d.snapshots {
		for _, p := range sn.refs.peers {
			for _, name := range p.Domains {
				known[name] = true
			}
		}
	}
	from := len(d.endpoints)
	for name := range known {
		e := &Endpoint{Type: Domain, Name: string(name), sampleAddrs: samples, classIDs: unsetIndexes(), nodeIDs: unsetIndexes()}
		for f, a := range samples {
			for v, sn := range d.snapshots {
				if a.IsValid() {
					e.classIDs[v][f] = sn.internClass(&addrClass{endpointType: Domain, domain: sampleName(name), address: a})
				}
			}
		}
		d.endpoints = append(d.endpoints, e)
	}
	slices.SortFunc(d.endpoints[from:], func(a, b *Endpoint) int { return cmp.Compare(a.Name, b.Name) })
}

// sampleName returns a domain name that matches the pattern d but no more specific pattern. It replaces a wildcard with
// a DNS label that no valid rule can contain.
func sampleName(d policy.Domain) policy.Domain {
	if d[0] == '*' {
		return "\x01" + d[1:]
	}
	return d
}

// clusterAddrs is the set of IPs that belong to the cluster in either version.
type clusterAddrs struct {
	podCIDRs []netip.Prefix
	addrs    map[netip.Addr]bool
}

func (d *differ) collectClusterAddrs() clusterAddrs {
	t := clusterAddrs{addrs: map[netip.Addr]bool{subjectPlaceholderAddr(netip.IPv4Unspecified()): true, subjectPlaceholderAddr(netip.IPv6Unspecified()): true}}
	for _, sn := range d.snapshots {
		for a := range sn.podByAddr {
			t.addrs[a] = true
		}
		for _, endpoint := range sn.cluster.APIServer {
			t.addrs[endpoint.Addr()] = t.addrs[endpoint.Addr()] || sn.refs.namesAPIServer
		}
		for _, n := range sn.cluster.Nodes {
			t.podCIDRs = append(t.podCIDRs, n.PodCIDRs...)
			for _, a := range n.AllIPs() {
				t.addrs[a] = true
			}
		}
	}
	slices.SortFunc(t.podCIDRs, netip.Prefix.Compare)
	t.podCIDRs = slices.Compact(t.podCIDRs)
	return t
}

// findExternalAddr returns an IP in the CIDR of e that is in none of its subnets and does not belong to the cluster.
func (c clusterAddrs) findExternalAddr(e *Endpoint) (netip.Addr, bool) {
	a := e.prefix.Addr()
	for a.IsValid() && e.prefix.Contains(a) {
		contains := func(p netip.Prefix) bool { return p.Contains(a) }
		if i := slices.IndexFunc(e.subnets, func(in *Endpoint) bool { return contains(in.prefix) }); i >= 0 {
			a = netipx.PrefixLastIP(e.subnets[i].prefix).Next()
		} else if i := slices.IndexFunc(c.podCIDRs, contains); i >= 0 {
			a = netipx.PrefixLastIP(c.podCIDRs[i]).Next()
		} else if c.addrs[a] {
			a = a.Next()
		} else {
			return a, true
		}
	}
	return netip.Addr{}, false
}

// ipBlocks summarizes Network endpoints as a short, sorted list of CIDRs with exceptions.
func ipBlocks(networks []*Endpoint) []policy.IPBlock {
	size := 0
	for _, e := range networks {
		size = max(size, e.networkIndex+1)
	}
	included := make([]bool, size)
	for _, e := range networks {
		included[e.networkIndex] = true
	}
	// A CIDR that no policy mentions, or that lies entirely within the cluster, never becomes an exception: it counts
	// as included whenever the enclosing CIDR is included.
	var in func(e *Endpoint) bool
	in = func(e *Endpoint) bool {
		if e.networkIndex < size && included[e.networkIndex] {
			return true
		}
		return e.supernet != nil && (e.unreferenced || !e.sampleAddrs[familyIndex(e.prefix.Addr())].IsValid()) && in(e.supernet)
	}
	var out []policy.IPBlock
	for _, e := range networks {
		if e.supernet != nil && in(e.supernet) {
			continue
		}
		b := policy.IPBlock{CIDR: e.prefix}
		var except func(e *Endpoint)
		except = func(e *Endpoint) {
			for _, i := range e.subnets {
				if in(i) {
					except(i)
				} else {
					b.Except = append(b.Except, i.prefix)
				}
			}
		}
		except(e)
		out = append(out, b)
	}
	slices.SortFunc(out, func(a, b policy.IPBlock) int { return a.CIDR.Compare(b.CIDR) })
	return out
}
