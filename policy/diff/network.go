package diff

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/policy"
)

// linkLocalPrefixes returns the link-local ranges, which policy.Decide attributes to the pod's own node, except for
// cloudMetadataPrefix.
func ownNodes() []netip.Prefix {
	return []netip.Prefix{netip.MustParsePrefix("169.254.0.0/16"), netip.MustParsePrefix("fe80::/10")}
}

func clouds() netip.Prefix { return netip.MustParsePrefix("169.254.169.0/24") }

// externalAddrRole returns 1 for a link-local IP, which belongs to the pod's own node, and 0 for any other.
func roleOf(a netip.Addr) uint8 {
	if a.IsLinkLocalUnicast() && !clouds().Contains(a) {
		return 1
	}
	return 0
}

// collectNetworks splits the address space outside the cluster at the boundaries of the policies' CIDRs. It adds one
// End per CIDR, which represents that CIDR minus the narrower ones inside it.
func (d *differ) networks() {
	named := map[netip.Prefix]bool{}
	for _, w := range d.worlds {
		for _, b := range w.terms.blocks {
			named[b.CIDR.Masked()] = true
			for _, e := range b.Except {
				named[e.Masked()] = true
			}
		}
	}
	for _, p := range append(ownNodes(), clouds(), netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)) {
		if !named[p] {
			named[p] = false // add the CIDR, marked as not referenced by any policy
		}
	}
	var all []*End
	for p, byPolicy := range named {
		all = append(all, &End{Sort: Network, Name: p.String(), network: p, quiet: !byPolicy && p.Bits() > 0, looks: noAddress(), homes: noAddress()})
	}
	slices.SortFunc(all, func(a, b *End) int {
		return cmp.Or(a.network.Addr().Compare(b.network.Addr()), cmp.Compare(a.network.Bits(), b.network.Bits()))
	})
	taken := d.taken()
	var around []*End // stack of enclosing CIDRs, widest first
	for _, e := range all {
		for len(around) > 0 && !around[len(around)-1].network.Contains(e.network.Addr()) {
			around = around[:len(around)-1]
		}
		if len(around) > 0 {
			e.within = around[len(around)-1]
			e.within.inside = append(e.within.inside, e)
		}
		around = append(around, e)
	}
	for _, e := range all {
		f := family(e.network.Addr())
		sample, ok := taken.free(e)
		if !ok {
			continue
		}
		e.samples[f] = sample
		for v, w := range d.worlds {
			e.looks[v][f] = w.add(&look{sort: Network, role: roleOf(sample), address: sample})
		}
		d.ends = append(d.ends, e)
	}
}

// collectDomains adds an End for each domain name in a rule. A name is evaluated with an IP that lies in no CIDR
// narrower than /0.
func (d *differ) domains() {
	var samples [2]netip.Addr
	for _, e := range d.ends {
		if e.Sort == Network && e.network.Bits() == 0 {
			samples[family(e.network.Addr())] = e.samples[family(e.network.Addr())]
		}
	}
	known := map[policy.Domain]bool{}
	for _, w := range d.worlds {
		for _, p := range w.terms.peers {
			for _, name := range p.Domains {
				known[name] = true
			}
		}
	}
	from := len(d.ends)
	for name := range known {
		e := &End{Sort: Domain, Name: string(name), samples: samples, looks: noAddress(), homes: noAddress()}
		for f, a := range samples {
			for v, w := range d.worlds {
				if a.IsValid() {
					e.looks[v][f] = w.add(&look{sort: Domain, name: sampleName(name), address: a})
				}
			}
		}
		d.ends = append(d.ends, e)
	}
	slices.SortFunc(d.ends[from:], func(a, b *End) int { return cmp.Compare(a.Name, b.Name) })
}

// sampleName returns a name that matches the pattern d and no narrower pattern. For a wildcard it uses a label that no
// valid rule can contain.
func sampleName(d policy.Domain) policy.Domain {
	if d[0] == '*' {
		return "\x01" + d[1:]
	}
	return d
}

// clusterAddrs is the set of IPs that belong to the cluster in either version.
type taken struct {
	ranges []netip.Prefix
	single map[netip.Addr]bool
}

func (d *differ) taken() taken {
	t := taken{single: map[netip.Addr]bool{subjectAt(netip.IPv4Unspecified()): true, subjectAt(netip.IPv6Unspecified()): true}}
	for _, w := range d.worlds {
		for a := range w.owners {
			t.single[a] = true
		}
		for _, n := range w.cluster.Nodes {
			t.ranges = append(t.ranges, n.PodCIDRs...)
			for _, a := range n.All() {
				t.single[a] = true
			}
		}
	}
	slices.SortFunc(t.ranges, func(a, b netip.Prefix) int {
		return cmp.Or(a.Addr().Compare(b.Addr()), cmp.Compare(a.Bits(), b.Bits()))
	})
	t.ranges = slices.Compact(t.ranges)
	return t
}

// findExternalAddr returns an IP in the CIDR of e that is in none of its subnets and does not belong to the cluster.
func (t taken) free(e *End) (netip.Addr, bool) {
	a := e.network.Addr()
	for a.IsValid() && e.network.Contains(a) {
		contains := func(p netip.Prefix) bool { return p.Contains(a) }
		if i := slices.IndexFunc(e.inside, func(in *End) bool { return contains(in.network) }); i >= 0 {
			a = last(e.inside[i].network).Next()
		} else if i := slices.IndexFunc(t.ranges, contains); i >= 0 {
			a = last(t.ranges[i]).Next()
		} else if t.single[a] {
			a = a.Next()
		} else {
			return a, true
		}
	}
	return netip.Addr{}, false
}

// lastAddr returns the highest IP in p.
func last(p netip.Prefix) netip.Addr {
	b := p.Masked().Addr().AsSlice()
	for bit := p.Bits(); bit < len(b)*8; bit++ {
		b[bit/8] |= 0x80 >> (bit % 8)
	}
	a, _ := netip.AddrFromSlice(b)
	return a
}

// Blocks summarizes the CIDR endpoints among ends as a short list of CIDRs with exceptions.
func Blocks(ends []*End) []policy.Block {
	meant := map[*End]bool{}
	for _, e := range ends {
		meant[e] = e.Sort == Network
	}
	// A CIDR that lies entirely within the cluster, or that no policy mentions, is included whenever its supernet is.
	var in func(e *End) bool
	in = func(e *End) bool {
		if !meant[e] && e.within != nil && (e.quiet || !e.samples[family(e.network.Addr())].IsValid()) {
			return in(e.within)
		}
		return meant[e]
	}
	var out []policy.Block
	for _, e := range ends {
		if e.Sort != Network || e.within != nil && in(e.within) {
			continue
		}
		b := policy.Block{CIDR: e.network}
		var except func(e *End)
		except = func(e *End) {
			for _, i := range e.inside {
				if in(i) {
					except(i)
				} else {
					b.Except = append(b.Except, i.network)
				}
			}
		}
		except(e)
		out = append(out, b)
	}
	return out
}
