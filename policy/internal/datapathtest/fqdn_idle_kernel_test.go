//go:build kernel

package datapathtest

import (
	"context"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/google/nftables"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/conntrack/kernel"
	"github.com/kithnet/kith/policy/fqdn"
	"github.com/kithnet/kith/policy/fqdn/dns"
	"github.com/kithnet/kith/policy/ruleset"
)

// silentTap is a DNS tap that sees no responses.
type silentTap struct{}

func (silentTap) SetFilter(dns.CaptureFilter) error { return nil }
func (silentTap) Run(ctx context.Context) error     { <-ctx.Done(); return nil }
func (silentTap) Close() error                      { return nil }
func (silentTap) CatchUp(context.Context)           {}

func (silentTap) Withhold(map[netip.Addr][]policy.Domain, time.Duration) error { return nil }

// routerConntrack is the conntrack table of a lab's node.
type routerConntrack struct{ l *lab }

func (r routerConntrack) Each(do func(conntrack.Connection, func() conntrack.EntryKey)) (err error) {
	kithtest.InNamespace(r.l, r.l.router.ns, func() { err = kernel.New("/proc/sys").Each(do) })
	return err
}

// startTracker runs a new agent's FQDN tracker for a pod with one domain, until the returned function is called.
func (l *lab) startTracker(pod netip.Addr, d policy.Domain) (stop func()) {
	openTap := func(dns.ResponseFunc, func(dns.MissedResponse)) (fqdn.DNSTap, error) { return silentTap{}, nil }
	tracker := fqdn.New(slog.Default(), l.table.SetWriter(), openTap)
	tracker.KeepIdleConnections(routerConntrack{l})
	ctx, cancel := context.WithCancel(l.Context())
	done := make(chan error, 1)
	go func() { done <- tracker.Run(ctx) }()
	tracker.SetClients(map[netip.Addr]compile.DNSClient{pod: {Addresses: []netip.Addr{pod}, Domains: []policy.Domain{d}}})
	return func() { cancel(); must(l, "run the tracker", <-done) }
}

// lifetimeOf returns the remaining lifetime of an element that must exist. It retries, because a dump can miss elements
// while the kernel resizes a set.
func (l *lab) lifetimeOf(e ruleset.ElementChange) (left time.Duration) {
	kithtest.Eventually(l, "the element is in "+e.Set, func() bool {
		remaining, err := l.table.SetWriter().RemainingTimeouts(e.Set)
		must(l, "list lifetimes", err)
		left = remaining[e]
		return left > 0
	})
	return left
}

// age takes d off the lifetimes of elements, as if no packet had passed for that long.
func (l *lab) age(d time.Duration, elements ...ruleset.ElementChange) {
	for _, e := range elements {
		one := []ruleset.ElementChange{e}
		if left := l.lifetimeOf(e) - d; left > 0 {
			must(l, "shorten a lifetime", l.table.SetWriter().AddWithTimeout(l.Context(), withLifetime(one, left)))
		} else {
			must(l, "expire an element", l.table.SetWriter().Delete(one))
		}
	}
}

// TestIdleConnectionOutlivesItsDNSAnswer stages 80 idle minutes, with one renewal in the middle. The open connections
// must then work, whereas new connections and those that conntrack forgot must not.
//
//kith:guest
func TestIdleConnectionOutlivesItsDNSAnswer(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		const domain, idle = "db.example", 40 * time.Minute
		l := newLab(t)
		l.startEchoServers()
		pod := l.pods[0].endpoint
		direct := l.newFlow(pod, l.outside.endpoint, family, identity.TCP, 8090)
		redirected := l.newFlow(pod, l.remotePods[0], family, identity.TCP, 8090)
		redirected.serviceAddr = netip.AddrPortFrom(parseAddrs("10.96.0.1", "fd96::1")[family], 8090)
		nat := l.addForeignChain("service", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, -100)
		nat.addDNAT(identity.TCP, redirected.serviceAddr, netip.AddrPortFrom(redirected.Destination, 8090))
		must(t, "make service", nat.conn.Flush())
		l.enforcePolicies(allowOnlyDomain("pod0", domain))

		var answers, open []ruleset.ElementChange
		connect := func(f testFlow) tcpConn {
			answer := compiletest.AnswerElement(domain, f.Source, f.Destination)
			answers, open = append(answers, answer), append(open, compile.OpenConnectionElement(answer))
			must(t, "learn", l.table.SetWriter().AddWithTimeout(t.Context(), withLifetime(answers, idle)))
			c := l.openTCP(f)
			for _, end := range []net.Conn{c.client, c.server} { // a keepalive would refresh the element
				must(t, "turn off keepalives", end.(*net.TCPConn).SetKeepAlive(false))
			}
			return c
		}
		connect(l.newFlow(pod, l.remotePods[1], family, identity.TCP, 8090))
		forgotten := connect(direct)
		l.flushConntrack()
		withoutEntry := open[0]
		answers, open = nil, nil
		conns := []tcpConn{connect(direct), connect(redirected)}

		l.age(idle, slices.Concat(answers, open, []ruleset.ElementChange{withoutEntry})...)
		defer l.startTracker(direct.Source, domain)()
		for _, e := range open {
			kithtest.Eventually(t, "an idle connection is renewed", func() bool { return l.lifetimeOf(e) > idle })
		}
		if left := l.lifetimeOf(withoutEntry); left > ruleset.DynamicSetTimeout-idle {
			t.Errorf("an element without a conntrack entry has %v left, want no renewal", left)
		}
		l.age(idle, open...)

		for _, c := range conns {
			l.checkDelivery(c, "after 80 idle minutes", true)
			another := l.newFlow(pod, c.to, family, identity.TCP, echoPorts[0])
			if len(l.findMismatches([]testFlow{another}, func(testFlow) bool { return false })) > 0 {
				t.Errorf("%s connects after the answer expired, want it denied", another)
			}
		}
		if !closesAfterWrite(t, forgotten.client) {
			t.Error("a connection that conntrack forgot stays open, want a reset")
		}
		l.enforcePolicies(allowOnlyDomain("pod0", "other.example"))
		l.checkDelivery(conns[0], "when no rule names the domain", false)
	})
}
