//go:build kernel

package nft

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/kithtest"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/ruleset"
)

// allowOnlyDomain returns a policy that restricts a pod's egress to the given ports of the IPs that a domain resolves
// to.
func onlyNamed(pod string, d policy.Domain, ports ...policy.Port) policy.Policy {
	all := func(cidr string) policy.Peer {
		return policy.Peer{Block: &policy.Block{CIDR: netip.MustParsePrefix(cidr)}}
	}
	return policy.Policy{
		Tier: policy.Admin, Name: "named", Namespaces: labels.Everything(), Subject: parse("app=" + pod),
		Egress: &policy.Rules{
			{Peers: []policy.Peer{{Domains: []policy.Domain{d}}}, AllPorts: len(ports) == 0, Ports: ports},
			{Action: policy.Deny, Peers: []policy.Peer{all("0.0.0.0/0"), all("::/0")}, AllPorts: true},
		},
	}
}

func lasting(told []ruleset.ElementChange, lifetime time.Duration) map[ruleset.ElementChange]time.Duration {
	out := map[ruleset.ElementChange]time.Duration{}
	for _, e := range told {
		out[e] = lifetime
	}
	return out
}

// TestFQDNRuleAllowsLearnedIPs checks that a pod reaches the IPs that DNS returned to it, on the rule's ports. After
// the record expires, new connections are denied and open ones continue, also across an agent restart. They are
// terminated when no rule names the domain any more.
func TestNamesAreLearned(t *testing.T) {
	families(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.serve()
		pod, remote := l.pods[0].end, l.remotes[0]
		l.under(onlyNamed("pod0", "*.example", port(identity.TCP, 8090), port(identity.TCP, ports[0])))
		told := []ruleset.ElementChange{compile.AnswerElement("*.example", pod.addresses[family], remote.addresses[family])}
		learn := func(lifetime time.Duration) {
			must(t, "learn", l.table.SetWriter().Learn(t.Context(), lasting(told, lifetime)))
		}
		open := l.between(pod, remote, family, identity.TCP, ports[0])
		reaches := func(when string, f flow, want bool) {
			t.Helper()
			if wrong := l.mismatches([]flow{f}, func(flow) bool { return want }); len(wrong) > 0 {
				t.Errorf("%s: %s reaches its end: %t", when, f, !want)
			}
		}
		reaches("before the answer", open, false)
		learn(time.Hour)
		learn(time.Hour)
		reaches("answered twice", open, true)
		must(t, "forget", l.table.SetWriter().Forget(slices.Concat(told, []ruleset.ElementChange{compile.AnswerElement("gone.example", pod.addresses[family], remote.addresses[family])})))
		must(t, "forget again", l.table.SetWriter().Forget(told))
		reaches("forgotten", open, false)
		learn(time.Hour)
		reaches("another port", l.between(pod, remote, family, identity.TCP, ports[1]), false)
		reaches("another pod of that name", l.between(pod, l.remotes[1], family, identity.TCP, ports[0]), false)
		l.table.conn.DelTable(l.table.kernel)
		must(t, "delete table", l.table.conn.Flush())
		l.under(onlyNamed("pod0", "*.example", port(identity.TCP, 8090), port(identity.TCP, ports[0])))
		reaches("when others emptied the table", open, false)
		learn(time.Hour)
		reaches("answered again", open, true)
		c := l.call(l.between(pod, remote, family, identity.TCP, 8090))
		learn(50 * time.Millisecond)
		for over := time.Now().Add(late); time.Now().Before(over) && len(l.mismatches([]flow{open}, func(flow) bool { return false })) > 0; {
		}
		reaches("when it is over", open, false)
		l.wantCarried(c, "when it is over", true)
		wanted := mustRead(t, l.table)
		must(t, "end the agent", l.table.Close())
		l.table = openTable(t, l.router.ns)
		if tx := ruleset.Diff(mustRead(t, l.table), wanted); !tx.Empty() {
			t.Errorf("the next agent would write\n%s", tx)
		}
		l.wantCarried(c, "under the next agent", true)
		l.under(onlyNamed("pod0", "other.example"))
		l.wantCarried(c, "when no rule names it", false)
	})
}

// TestWatchIgnoresOwnSetWriter checks that Watch ignores elements from the table's own SetWriter, but reports those
// from another process.
func TestLearningIsNoForeignChange(t *testing.T) {
	l := newLab(t, shared())
	l.under(onlyNamed("pod0", "a.example"))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	changes := l.table.Watch(ctx)
	told := []ruleset.ElementChange{compile.AnswerElement("a.example", l.pods[0].addresses[0], l.remotes[0].addresses[0])}
	must(t, "learn", l.table.SetWriter().Learn(t.Context(), lasting(told, time.Hour)))
	select {
	case <-changes:
		t.Error("what was learned is reported as a change by others")
	case <-time.After(soon):
	}
	must(t, "learn", openTable(t, l.router.ns, shared()).SetWriter().Learn(t.Context(), lasting(told, time.Hour)))
	select {
	case <-changes:
	case <-time.After(late):
		t.Error("what another process put into a set was not noticed")
	}
}

// TestFullActiveSetDeniesNothing checks that when the set of a domain's open connections is full, a pod still reaches
// newly learned IPs, and the connections in that set continue.
func TestFullSetDeniesNothing(t *testing.T) {
	families(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.serve()
		pod := l.pods[0].end
		l.under(onlyNamed("pod0", "*.example", port(identity.TCP, 8090), port(identity.TCP, ports[0])))
		writer := l.table.SetWriter()
		told := func(to end) []ruleset.ElementChange {
			return []ruleset.ElementChange{compile.AnswerElement("*.example", pod.addresses[family], to.addresses[family])}
		}
		must(t, "learn", writer.Learn(t.Context(), lasting(told(l.remotes[0]), time.Hour)))
		c := l.call(l.between(pod, l.remotes[0], family, identity.TCP, 8090))
		fill(t, writer, compile.AnswerElement("*.example", pod.addresses[family], pod.addresses[family]))
		must(t, "learn", writer.Learn(t.Context(), lasting(told(l.remotes[1]), time.Hour)))
		reached := l.between(pod, l.remotes[1], family, identity.TCP, ports[0])
		if wrong := l.mismatches([]flow{reached}, func(flow) bool { return true }); len(wrong) > 0 {
			t.Errorf("%s does not reach the answered address when the set is full", reached)
		}
		must(t, "forget", writer.Forget(told(l.remotes[0])))
		l.wantCarried(c, "when it is over", true)
	})
}

// fillActiveSet adds unused IPs to the set of open connections that belongs to like's DNS set, until it is full.
func fill(t *testing.T, p *SetWriter, like ruleset.ElementChange) {
	t.Helper()
	like.Set = strings.Replace(like.Set, "dns", "active", 1)
	pod, next := like.Key.Low[:len(like.Key.Low)/2], netip.MustParseAddr("198.18.0.0")
	if len(pod) == 16 {
		next = netip.MustParseAddr("2001:2::")
	}
	for _, chunk := range []int{1000, 1} {
		for done := 0; ; done += chunk {
			var elements []nftables.SetElement
			for range chunk {
				like.Key.Low = pod + string(next.AsSlice())
				elements, next = append(elements, learned(like, time.Hour)), next.Next()
			}
			must(t, "fill", p.conn.SetAddElements(&nftables.Set{Table: p.table, Name: like.Set, HasTimeout: true}, elements))
			err := p.flush()
			if errors.Is(err, unix.ENFILE) {
				break
			}
			must(t, "fill", err)
			if done > 2*ruleset.LearnedSize {
				t.Fatalf("set %s is never full", like.Set)
			}
		}
		p.conn, _ = encoder(p.socket)
	}
}

// TestFullSetDoesNotBlockOtherSets checks that Learn still writes the other domains' sets when one domain's set is
// full.
func TestFullSetKeepsNothingFromOthers(t *testing.T) {
	table := openTable(t, kithtest.NewNamespace(t))
	pod, rest := netip.MustParseAddr("10.244.1.5"), netip.MustParseAddr("203.0.113.7")
	full, others := compile.AnswerElement("full.example", pod, rest), []ruleset.ElementChange{}
	for i := range 20 { // enough sets that some are written after the full one, in any map order
		others = append(others, compile.AnswerElement(policy.Domain(fmt.Sprintf("x%d.example", i)), pod, rest))
	}
	want := ruleset.Ruleset{Sets: map[string]*ruleset.Set{}, Chains: map[string]*ruleset.Chain{}}
	for _, e := range append(others, full) {
		spec := ruleset.SetSpec{Name: e.Set, Key: []ruleset.Type{ruleset.TypeIPv4Addr, ruleset.TypeIPv4Addr}, Learned: true}
		want.Sets[e.Set] = &ruleset.Set{SetSpec: spec}
	}
	converge(t, table, want)
	holds := func(e ruleset.ElementChange) int {
		lists, err := table.reader.dump(unix.NFT_MSG_GETSETELEM,
			named(unix.NFTA_SET_ELEM_LIST_TABLE, ruleset.Table), named(unix.NFTA_SET_ELEM_LIST_SET, e.Set))
		must(t, "list", err)
		// While the kernel resizes a set's hash table, a dump may return an element twice (lib/rhashtable.c).
		keys := map[string]bool{}
		for _, b := range lists {
			for _, held := range parseElements(want.Sets[e.Set].SetSpec, b) {
				keys[held.key.Low] = true
			}
		}
		return len(keys)
	}
	fill := map[ruleset.ElementChange]time.Duration{}
	for i := range ruleset.LearnedSize {
		fill[compile.AnswerElement("full.example", pod, netip.AddrFrom4([4]byte{198, 18, byte(i >> 8), byte(i)}))] = time.Hour
	}
	must(t, "fill", table.SetWriter().Learn(t.Context(), fill))
	must(t, "learn what is there", table.SetWriter().Learn(t.Context(), fill))
	if n := holds(full); n != ruleset.LearnedSize {
		t.Fatalf("the full set holds %d elements", n)
	}
	err := table.SetWriter().Learn(t.Context(), lasting(append(others, full), time.Hour))
	if !errors.Is(err, unix.ENFILE) || !strings.Contains(err.Error(), full.Set) || strings.Contains(err.Error(), others[0].Set) {
		t.Errorf("learned into a full set: %v", err)
	}
	for _, e := range others {
		if n := holds(e); n != 1 {
			t.Errorf("set %s holds %d elements, want 1", e.Set, n)
		}
	}
}
