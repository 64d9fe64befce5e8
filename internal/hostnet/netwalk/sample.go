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

	"github.com/kithnet/kith/internal/nfnetlink"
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
	// Place describes the rule or policy.
	Place string
	// Family, Table and Chain name the base chain, in nft's terms.
	Family, Table, Chain string
	Hook                 uint32
	Legacy               bool // the table belongs to iptables-legacy
	UFW                  bool // the base chain jumps to ufw's chains
	ByDefault            bool // no rule singled out the packet: it met a chain's policy or a rule without conditions
	Reply                bool // the first packet passed
	Uncertain            bool // the packet passes if a condition that cannot be evaluated is true
}

// maxSampleRuns limits the combinations of unknown conditions that are tried for one Sample.
const maxSampleRuns = 64

// Firewalls evaluates samples against the filter chains of nftables and iptables-legacy, for one IP family. It reads
// each chain once. Unlike Walk, it ignores routes, reverse path checks, NAT chains and kube-proxy's Service rules.
type Firewalls struct {
	kernel *kernelReader
	links  cache[string, link]
	walk   walk // reused, because a large cluster has thousands of samples
}

// OpenFirewalls opens the firewalls of the calling thread's network namespace, for the IP family of familyAddr.
func OpenFirewalls(familyAddr netip.Addr) (*Firewalls, error) {
	k, err := openNftablesReader(familyAddr)
	if err != nil {
		return nil, err
	}
	k.evaluatesSamples, k.routes = true, cache[routeQuery, route]{}
	if err := k.addLegacyFilters(); err != nil {
		k.close()
		return nil, fmt.Errorf("read iptables-legacy tables: %w", err)
	}
	return &Firewalls{kernel: k}, nil
}

// Close closes the netlink sockets.
func (f *Firewalls) Close() { f.kernel.close() }

// Check returns what drops the first packet of s or its reply, provided that no unknown condition is true. It returns
// nil if both packets pass.
func (f *Firewalls) Check(s Sample) (*Drop, error) {
	options := alternatives{descending: true}
	drop, err := f.simulate(s, &options)
	for runs := 1; drop != nil && !drop.Uncertain && err == nil && options.next(); runs++ {
		var other *Drop
		other, err = f.simulate(s, &options)
		drop.Uncertain = other == nil || runs == maxSampleRuns
	}
	return drop, err
}

func (f *Firewalls) simulate(s Sample, options *alternatives) (*Drop, error) {
	w, request, reply := f.startWalk(s, options)
	w.packet = request
	if drop, err := w.filterSample(reply.in); drop != nil || err != nil {
		return drop, err
	}
	w.packet = reply
	return w.filterSample(request.in)
}

// startWalk returns a walk for s, which replaces the previous one, and the first packet of each direction.
func (f *Firewalls) startWalk(s Sample, options *alternatives) (w *walk, request, reply packet) {
	t := tuple{netip.AddrPortFrom(s.Client, cmp.Or(s.ClientPort, clientPort)), s.Server}
	w = &f.walk
	*w = walk{Connection: Connection{Protocol: s.Protocol}, kernel: f.kernel, alternatives: options, originalTuple: t, replyTuple: t.reversed()}
	if s.Dialed.IsValid() {
		w.originalTuple.destination = s.Dialed
	}
	clear(f.kernel.routes)
	return w, packet{tuple: t, phase: phaseRequest, in: f.locate(s.Client, s.In)},
		packet{tuple: w.replyTuple, phase: phaseResponse, in: f.locate(s.Server.Addr(), s.Out)}
}

// locate returns the named interface or a stand-in for it, and makes rules see the address as local or remote.
func (f *Firewalls) locate(address netip.Addr, name string) link {
	r := route{kind: unix.RTN_LOCAL}
	if name != "" {
		r.kind = unix.RTN_UNICAST
		r.link, _ = f.links.get(name, func(name string) (link, error) {
			if l, err := f.kernel.linkByName(name); err == nil {
				return l, nil
			}
			return link{index: math.MaxInt32, name: name, hardwareType: unix.ARPHRD_ETHER}, nil
		})
	}
	f.kernel.routes[routeQuery{tuple: tuple{destination: netip.AddrPortFrom(address, 0)}}] = r
	return r.link
}

// filterSample runs the hooks that the current packet passes on its way to out.
func (w *walk) filterSample(out link) (*Drop, error) {
	if w.packet.in == (link{}) {
		w.packet.out = out
		return w.findDrop(unix.NF_INET_LOCAL_OUT)
	}
	drop, err := w.findDrop(unix.NF_INET_PRE_ROUTING)
	switch {
	case err != nil:
		return nil, err
	case out != link{}:
		// For a forwarded packet, only the marks of the prerouting hook count. NAT may give it other addresses there.
		w.packet.out = out
		return w.findDrop(unix.NF_INET_FORWARD)
	case drop != nil:
		return drop, nil
	}
	return w.findDrop(unix.NF_INET_LOCAL_IN)
}

// findDrop runs the filter chains of one hook.
func (w *walk) findDrop(hook uint32) (*Drop, error) {
	for _, c := range w.kernel.chainsByHook[hook] {
		if c.isNAT {
			continue
		}
		v, err := w.runChain(c, c.nftObject)
		if _, unsupported := errors.AsType[findingError](err); unsupported {
			continue // the verdict is unknown, but a later chain may still drop the packet
		} else if err != nil {
			return nil, err
		}
		if v.code == verdictDrop || v.code == unix.NFT_RETURN && c.policyDrop {
			return w.describeDrop(c, v.rule), nil
		}
	}
	return nil, nil
}

// describeDrop describes a drop by the rule r, or by the policy of c if r has no handle.
func (w *walk) describeDrop(c baseChain, r rule) *Drop {
	d := &Drop{Chain: c.name, Hook: c.hook, Reply: w.packet.phase == phaseResponse, ByDefault: !slices.ContainsFunc(r.Expressions, isCondition)}
	// The default verdict of a firewalld zone matches the zone's interfaces. Rich rules have chains of their own.
	if c.table == "firewalld" {
		d.ByDefault = !slices.ContainsFunc([]string{"_pre", "_deny", "_post"}, func(s string) bool { return strings.HasSuffix(r.chain.name, s) })
	}
	d.Family, _, _ = strings.Cut(c.String(), " ")
	d.Table, d.Legacy = strings.CutPrefix(c.table, legacyTablePrefix)
	for chain := range w.kernel.rulesByChain {
		d.UFW = d.UFW || chain.table == c.table && strings.HasPrefix(chain.name, "ufw")
	}
	switch {
	case d.Legacy && r.Handle == 0:
		d.Place = fmt.Sprintf("the policy of %stables-legacy chain %s in table %s", d.Family, c.name, d.Table)
	case d.Legacy:
		d.Place = fmt.Sprintf("rule %d of %stables-legacy chain %s in table %s", r.Handle, d.Family, r.chain.name, d.Table)
	case r.Handle == 0:
		d.Place = "the policy of nftables chain " + c.String()
	default:
		d.Place = r.String()
	}
	return d
}

func isCondition(x nfnetlink.Expression) bool {
	return slices.Contains([]string{"cmp", "range", "lookup", legacyHeader}, x.Name) || x.Name == "match" && x.Text(unix.NFTA_MATCH_NAME) != "comment"
}

// isReversePathCheck reports whether an expression looks up a route, which a Sample may not have.
func isReversePathCheck(x nfnetlink.Expression) bool {
	return x.Name == "fib" && x.Uint32(unix.NFTA_FIB_RESULT) != unix.NFT_FIB_RESULT_ADDRTYPE ||
		x.Name == "match" && x.Text(unix.NFTA_MATCH_NAME) == "rpfilter"
}

// isServiceChain reports whether a chain holds kube-proxy's rules for Services. KUBE-FORWARD is not such a chain: it
// accepts all established connections, on which other rules may rely.
func isServiceChain(chain nftObject) bool {
	return chain.table == "kube-proxy" || strings.HasPrefix(chain.name, "KUBE-") && chain.name != "KUBE-FORWARD"
}
