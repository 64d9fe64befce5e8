//go:build kernel

package datapathtest

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/internal/nfttest"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

// allowOnlyDomain returns a policy that restricts a pod's egress to the given ports of the IPs that a domain resolves
// to.
func allowOnlyDomain(pod string, d policy.Domain, ports ...policy.Port) policy.Policy {
	all := func(cidr string) policy.Peer {
		return policy.Peer{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix(cidr)}}
	}
	return policy.Policy{
		Tier: policy.Admin, Name: "named", Namespaces: labels.Everything(), Subject: mustParseSelector("app=" + pod),
		Egress: &policy.Rules{
			{Peers: []policy.Peer{{Domains: []policy.Domain{d}}}, AllPorts: len(ports) == 0, Ports: ports},
			{Action: policy.Deny, Peers: []policy.Peer{all("0.0.0.0/0"), all("::/0")}, AllPorts: true},
		},
	}
}

func withLifetime(elements []ruleset.ElementChange, lifetime time.Duration) map[ruleset.ElementChange]time.Duration {
	out := map[ruleset.ElementChange]time.Duration{}
	for _, e := range elements {
		out[e] = lifetime
	}
	return out
}

// TestFQDNRuleAllowsLearnedIPs checks that a pod reaches the IPs that DNS returned to it, on the rule's ports. After
// the DNS record expires, new connections are denied and open connections continue, even across an agent restart. Open
// connections are blocked once no rule names the domain any more.
func TestFQDNRuleAllowsLearnedIPs(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.startEchoServers()
		pod, remote := l.pods[0].endpoint, l.remotePods[0]
		l.enforcePolicies(allowOnlyDomain("pod0", "*.example", singlePort(identity.TCP, 8090), singlePort(identity.TCP, echoPorts[0])))
		elements := []ruleset.ElementChange{compiletest.AnswerElement("*.example", pod.addresses[family], remote.addresses[family])}
		learn := func(lifetime time.Duration) {
			must(t, "learn", l.table.SetWriter().AddWithTimeout(t.Context(), withLifetime(elements, lifetime)))
		}
		open := l.newFlow(pod, remote, family, identity.TCP, echoPorts[0])
		reaches := func(when string, f testFlow, want bool) {
			t.Helper()
			if mismatched := l.findMismatches([]testFlow{f}, func(testFlow) bool { return want }); len(mismatched) > 0 {
				t.Errorf("%s: %s connects: got %t, want the opposite", when, f, !want)
			}
		}
		reaches("before the answer", open, false)
		learn(time.Hour)
		learn(time.Hour)
		reaches("answered twice", open, true)
		must(t, "forget", l.table.SetWriter().Delete(slices.Concat(elements, []ruleset.ElementChange{compiletest.AnswerElement("gone.example", pod.addresses[family], remote.addresses[family])})))
		must(t, "forget again", l.table.SetWriter().Delete(elements))
		reaches("after Forget", open, false)
		learn(time.Hour)
		reaches("another port", l.newFlow(pod, remote, family, identity.TCP, echoPorts[1]), false)
		reaches("another pod of that name", l.newFlow(pod, l.remotePods[1], family, identity.TCP, echoPorts[0]), false)
		// release ownership, because the kernel lets only the owning socket delete an owned table
		must(t, "close the table", l.table.Close())
		conn, err := nftables.New(nftables.WithNetNSFd(int(l.router.ns)))
		must(t, "open nftables", err)
		conn.DelTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: ruleset.Table})
		must(t, "delete the table", conn.Flush())
		l.table = openTable(t, l.router.ns)
		l.enforcePolicies(allowOnlyDomain("pod0", "*.example", singlePort(identity.TCP, 8090), singlePort(identity.TCP, echoPorts[0])))
		reaches("after the table was deleted", open, false)
		learn(time.Hour)
		reaches("answered again", open, true)
		c := l.openTCP(l.newFlow(pod, remote, family, identity.TCP, 8090))
		learn(50 * time.Millisecond)
		for over := time.Now().Add(longTimeout); time.Now().Before(over) && len(l.findMismatches([]testFlow{open}, func(testFlow) bool { return false })) > 0; {
		}
		reaches("after the DNS record expired", open, false)
		l.checkDelivery(c, "after the DNS record expired", true)
		wanted := nfttest.MustRead(t, l.table)
		must(t, "end the agent", l.table.Close())
		l.table = openTable(t, l.router.ns)
		if tx := ruleset.Diff(nfttest.MustRead(t, l.table), wanted); !tx.Empty() {
			t.Errorf("the next agent would write\n%s", tx)
		}
		l.checkDelivery(c, "under the next agent", true)
		l.enforcePolicies(allowOnlyDomain("pod0", "other.example"))
		l.checkDelivery(c, "when no rule names the domain", false)
	})
}

func TestOneWayUDPOutlivesItsDNSAnswer(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		pod, remote := l.pods[0].endpoint, l.remotePods[0]
		l.enforcePolicies(allowOnlyDomain("pod0", "logs.example", singlePort(identity.UDP, 514)))
		elements := []ruleset.ElementChange{compiletest.AnswerElement("logs.example", pod.addresses[family], remote.addresses[family])}
		must(t, "learn", l.table.SetWriter().AddWithTimeout(t.Context(), withLifetime(elements, time.Hour)))
		f := l.newFlow(pod, remote, family, identity.UDP, 514)
		open, later := l.connectUDP(f, 20000), l.connectUDP(f, 20001)
		if !isDelivered(t, open.client, open.server, true) {
			t.Fatal("a datagram was dropped while the answer was valid")
		}
		must(t, "shorten the lifetime", l.table.SetWriter().AddWithTimeout(t.Context(), withLifetime(elements, 50*time.Millisecond)))
		time.Sleep(200 * time.Millisecond)
		if !isDelivered(t, open.client, open.server, true) {
			t.Error("the open connection was cut")
		}
		if isDelivered(t, later.client, later.server, false) {
			t.Error("a new connection was allowed")
		}
	})
}

// TestTableWatchIgnoresOwnDNSElementWrites checks that Table.Watch does not report elements added by the table's own
// SetWriter, but does report elements added by another process.
func TestTableWatchIgnoresOwnDNSElementWrites(t *testing.T) {
	l := newLab(t)
	l.createUnownedTable()
	l.enforcePolicies(allowOnlyDomain("pod0", "a.example"))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	changes := l.table.Watch(ctx)
	elements := []ruleset.ElementChange{compiletest.AnswerElement("a.example", l.pods[0].addresses[0], l.remotePods[0].addresses[0])}
	must(t, "learn", l.table.SetWriter().AddWithTimeout(t.Context(), withLifetime(elements, time.Hour)))
	select {
	case <-changes:
		t.Error("Watch reported the table's own learned element")
	case <-time.After(shortTimeout):
	}
	must(t, "learn", openTable(t, l.router.ns).SetWriter().AddWithTimeout(t.Context(), withLifetime(elements, time.Hour)))
	select {
	case <-changes:
	case <-time.After(longTimeout):
		t.Error("Watch missed an element that another process added")
	}
}

// TestFQDNTrafficPassesWhenOpenConnectionSetIsFull fills the nftables set that tracks a domain's open connections. The
// pod must still reach newly learned IPs, and the connections already in the set must continue.
func TestFQDNTrafficPassesWhenOpenConnectionSetIsFull(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.startEchoServers()
		pod := l.pods[0].endpoint
		l.enforcePolicies(allowOnlyDomain("pod0", "*.example", singlePort(identity.TCP, 8090), singlePort(identity.TCP, echoPorts[0])))
		writer := l.table.SetWriter()
		elements := func(to endpoint) []ruleset.ElementChange {
			return []ruleset.ElementChange{compiletest.AnswerElement("*.example", pod.addresses[family], to.addresses[family])}
		}
		must(t, "learn", writer.AddWithTimeout(t.Context(), withLifetime(elements(l.remotePods[0]), time.Hour)))
		c := l.openTCP(l.newFlow(pod, l.remotePods[0], family, identity.TCP, 8090))
		fillOpenConnectionSet(t, writer, compiletest.AnswerElement("*.example", pod.addresses[family], pod.addresses[family]))
		must(t, "learn", writer.AddWithTimeout(t.Context(), withLifetime(elements(l.remotePods[1]), time.Hour)))
		reached := l.newFlow(pod, l.remotePods[1], family, identity.TCP, echoPorts[0])
		if mismatched := l.findMismatches([]testFlow{reached}, func(testFlow) bool { return true }); len(mismatched) > 0 {
			t.Errorf("%s does not reach the learned IP when the set is full", reached)
		}
		must(t, "forget", writer.Delete(elements(l.remotePods[0])))
		l.checkDelivery(c, "after the DNS record expired", true)
	})
}

// fillOpenConnectionSet fills the nftables set that tracks a domain's open connections with unused IPs. template is an
// element of the domain's DNS set, and supplies the domain and the pod IP.
func fillOpenConnectionSet(t *testing.T, p *nft.SetWriter, template ruleset.ElementChange) {
	t.Helper()
	template.Set = strings.Replace(template.Set, "dns", "active", 1)
	pod, next := template.Key.Low[:len(template.Key.Low)/2], netip.MustParseAddr("198.18.0.0")
	if len(pod) == 16 {
		next = netip.MustParseAddr("2001:2::")
	}
	for _, chunk := range []int{1000, 1} {
		for done := 0; ; done += chunk {
			elements := map[ruleset.ElementChange]time.Duration{}
			for range chunk {
				template.Key.Low = pod + string(next.AsSlice())
				elements[template], next = time.Hour, next.Next()
			}
			err := p.AddWithTimeout(t.Context(), elements)
			if errors.Is(err, unix.ENFILE) {
				break
			}
			must(t, "fill", err)
			if done > 2*ruleset.DynamicSetSize {
				t.Fatalf("set %s is never full", template.Set)
			}
		}
	}
}
