package netwalk

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/netip"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
)

// Sample is a connection with a given path. Its addresses and interfaces need not exist.
type Sample struct {
	Protocol uint8
	Client   netip.Addr
	Server   netip.AddrPort
	// ClientPort is the source port. If it is zero, an ephemeral port is used.
	ClientPort uint16
	// In and Out are the interfaces toward the client and the server. An empty name means a socket of this namespace.
	In, Out string
	// Dialed is the destination before DNAT, if there is any.
	Dialed netip.AddrPort
}

// Drop is the rule or chain policy that drops a Sample.
type Drop struct {
	// DroppedBy describes the rule or policy.
	DroppedBy string
	// Family, Table and Chain name the base chain, in nft's terms.
	Family, Table, Chain string
	Hook                 uint32
	Legacy               bool // the table belongs to iptables-legacy
	UFW                  bool // the base chain jumps to ufw's chains
	ByDefault            bool // no rule singled out the packet: it met a chain's policy or a rule without conditions
	Reply                bool // the first packet passed
	Uncertain            bool // the packet passes if a condition that cannot be evaluated is true
}

// IsCertain reports whether there is a drop that depends on no unknown condition. d may be nil.
func (d *Drop) IsCertain() bool { return d != nil && !d.Uncertain }

// maxSampleRuns limits the combinations of unknown conditions that are tried for one Sample.
const maxSampleRuns = 64

// Firewalls evaluates samples against the chains of nftables and iptables-legacy, for one IP family. It reads
// each chain once. Unlike Walk, it applies no NAT, and ignores routes, reverse path checks and kube-proxy's Service
// rules.
//
// A chain that cannot be read seems to accept everything, so results are valid only if Err returns nil afterward.
type Firewalls struct {
	kernel  *kernelReader
	links   map[string]link
	mayDrop map[nftObject]bool // the results of MayDrop, by the chain that a rule jumps to
	walk    walk               // reused, because a large cluster has thousands of samples
	err     error
}

// OpenFirewalls opens the firewalls of the calling thread's network namespace, for the IP family of familyAddr.
func OpenFirewalls(familyAddr netip.Addr) (*Firewalls, error) {
	f, err := OpenNftables(0, familyAddr)
	if err != nil {
		return nil, err
	}
	if err := f.kernel.addLegacyTables(); err != nil {
		f.Close()
		return nil, fmt.Errorf("read iptables-legacy tables: %w", err)
	}
	return f, nil
}

// OpenNftables is like OpenFirewalls, but omits iptables-legacy. namespace is the file descriptor of a network
// namespace, or 0 for the calling thread's.
func OpenNftables(namespace int, familyAddr netip.Addr) (*Firewalls, error) {
	k, err := openNftablesReader(namespace, familyAddr)
	if err != nil {
		return nil, err
	}
	k.evaluatesSamples, k.routes = true, cache[routeQuery, route]{}
	return &Firewalls{kernel: k, links: map[string]link{"": {}}, mayDrop: map[nftObject]bool{}}, nil
}

// Err returns the first error in reading the rules.
func (f *Firewalls) Err() error { return f.err }

// Close closes the netlink sockets.
func (f *Firewalls) Close() { f.kernel.close() }

// Refresh discards the rules that have been read from a built-in chain of iptables-nft, after the caller has changed
// it.
func (f *Firewalls) Refresh(filterChain string) {
	delete(f.kernel.rulesByChain, nftObject{f.kernel.family, "filter", filterChain})
}

// Check returns what drops the first packet of s or its reply, provided that no unknown condition is true. It returns
// nil if both packets pass.
func (f *Firewalls) Check(s Sample) *Drop {
	options := alternatives{descending: true}
	drop := f.simulate(s, &options)
	for runs := 1; drop != nil && !drop.Uncertain && options.next(); runs++ {
		drop.Uncertain = f.simulate(s, &options) == nil || runs == maxSampleRuns
	}
	return drop
}

// FindWireGuardDrop describes what drops the WireGuard packets between this node and a peer's underlay IP, or returns
// "". firstPort is the port of the first lane. One open direction suffices, because both nodes send, and conntrack then
// sees the other direction as replies.
func (f *Firewalls) FindWireGuardDrop(peer netip.Addr, firstPort uint16) string {
	for _, port := range []uint16{firstPort, firstPort + 1} {
		remote := netip.AddrPortFrom(peer, port)
		r, err := f.kernel.routeFromPort(unix.IPPROTO_UDP, port, remote)
		if err != nil || r.isLocal() || !r.source.IsValid() {
			continue
		}
		sent := f.Check(Sample{Protocol: unix.IPPROTO_UDP, Client: r.source, ClientPort: port, Server: remote, Out: r.link.name})
		received := f.Check(Sample{Protocol: unix.IPPROTO_UDP, Client: peer, ClientPort: port, Server: netip.AddrPortFrom(r.source, port), In: r.link.name})
		if sent.IsCertain() && received.IsCertain() {
			return fmt.Sprintf("%s drops WireGuard's UDP port %d on %s", sent.DroppedBy, port, r.link.name)
		}
	}
	return ""
}

// FindNotrack returns the rule that exempts the first packet of s or its reply from conntrack, provided that no unknown
// condition is true.
func (f *Firewalls) FindNotrack(s Sample) (r Rule, found bool) {
	f.simulate(s, &alternatives{descending: true})
	return f.walk.untrackedBy, f.walk.untrackedBy.Handle != 0
}

func (f *Firewalls) simulate(s Sample, options *alternatives) *Drop {
	clear(f.kernel.routes)
	in, out := f.locate(s.Client, s.In), f.locate(s.Server.Addr(), s.Out)
	t := tuple{netip.AddrPortFrom(s.Client, cmp.Or(s.ClientPort, clientPort)), s.Server}
	f.walk = f.kernel.walkOf(s.Protocol, packet{tuple: t, phase: phaseRequest, in: in})
	f.walk.alternatives = options
	f.walk.originalTuple.destination = cmp.Or(s.Dialed, s.Server)
	if drop := f.filterSample(out); drop != nil {
		return drop
	}
	f.walk.packet = packet{tuple: t.reversed(), phase: phaseResponse, in: out}
	return f.filterSample(in)
}

// locate returns the named interface, and makes rules see the address as remote, or as local if there is no name.
func (f *Firewalls) locate(address netip.Addr, name string) link {
	if name == "" {
		f.assumeAddressType(address, unix.RTN_LOCAL)
	} else {
		f.assumeAddressType(address, unix.RTN_UNICAST)
	}
	return f.linkOrPlaceholder(name)
}

func (f *Firewalls) assumeAddressType(address netip.Addr, kind uint8) {
	f.kernel.routes[routeQuery{tuple: tuple{destination: netip.AddrPortFrom(address, 0)}}] = route{kind: kind}
}

// linkOrPlaceholder returns the named interface, or a stand-in if it does not exist.
func (f *Firewalls) linkOrPlaceholder(name string) link {
	if _, known := f.links[name]; !known {
		l, err := f.kernel.linkByName(name)
		if err != nil {
			l = link{index: math.MaxInt32, name: name, hardwareType: unix.ARPHRD_ETHER}
		}
		f.links[name] = l
	}
	return f.links[name]
}

// filterSample runs the hooks that the current packet passes on its way to out.
func (f *Firewalls) filterSample(out link) *Drop {
	if f.walk.packet.in == (link{}) {
		f.walk.packet.out = out
		return f.findDrop(unix.NF_INET_LOCAL_OUT)
	}
	drop := f.findDrop(unix.NF_INET_PRE_ROUTING)
	switch {
	case out != link{}:
		// For a forwarded packet, only the marks of the prerouting hook count. NAT may give it other addresses there.
		f.walk.packet.out = out
		return f.findDrop(unix.NF_INET_FORWARD)
	case drop != nil:
		return drop
	}
	return f.findDrop(unix.NF_INET_LOCAL_IN)
}

// findDrop runs the filter chains of one hook.
func (f *Firewalls) findDrop(hook uint32) *Drop {
	for _, c := range f.kernel.chainsByHook[hook] {
		if c.isNAT || f.err != nil {
			continue
		}
		v, err := f.walk.runChain(c, c.nftObject)
		_, unsupported := errors.AsType[findingError](err)
		switch {
		case unsupported: // the verdict is unknown, but a later chain may still drop the packet
		case err != nil:
			f.err = err
		case v.code == verdictDrop, v.code == unix.NFT_RETURN && c.policyDrop:
			return f.walk.describeDrop(c, v.rule)
		}
	}
	return nil
}

// describeDrop describes a drop by the rule r, or by the policy of c if r has no handle.
func (w *walk) describeDrop(c baseChain, r Rule) *Drop {
	d := &Drop{
		DroppedBy: r.String(), Family: c.familyName(), Chain: c.name, Hook: c.hook,
		Reply: w.packet.phase == phaseResponse, ByDefault: r.isUnconditional(),
	}
	// The default verdict of a firewalld zone matches the zone's interfaces. Rich rules have chains of their own.
	if c.table == "firewalld" {
		d.ByDefault = !slices.ContainsFunc([]string{"_pre", "_deny", "_post"}, func(s string) bool { return strings.HasSuffix(r.chain.name, s) })
	}
	d.Table, d.Legacy = strings.CutPrefix(c.table, legacyTablePrefix)
	for chain := range w.kernel.rulesByChain {
		if chain.table == c.table && strings.HasPrefix(chain.name, "ufw") {
			d.UFW = true
		}
	}
	if r.Handle == 0 {
		d.DroppedBy = "the policy of " + c.describeChain()
	}
	return d
}

// isReversePathCheck reports whether an expression looks up a route, which a Sample may not have.
func isReversePathCheck(x nfnetlink.Expression) bool {
	findsRoute := x.Name == "fib" && x.Uint32(unix.NFTA_FIB_RESULT) != unix.NFT_FIB_RESULT_ADDRTYPE
	return findsRoute || isExtension(x, "rpfilter")
}

// isServiceChain reports whether a chain holds kube-proxy's rules for Services. KUBE-FORWARD is not such a chain: it
// accepts all established connections, on which other rules may rely.
func isServiceChain(chain nftObject) bool {
	inIPTables := strings.HasPrefix(chain.name, "KUBE-") && chain.name != "KUBE-FORWARD"
	return inIPTables || chain.table == "kube-proxy"
}
