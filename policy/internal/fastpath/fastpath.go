// Package fastpath builds the rules that let established connections skip policy evaluation.
//
// A connection that both the egress and the ingress chains accept gets a value, called a stamp, in its conntrack mark.
// The stamp contains a generation number, and is valid only while the rest of the table stays unchanged. Three chains
// write and match stamps; they are empty while the fast path is suspended. Two more chains have rules only while it is
// suspended: see recheckChains.
//
// Input: the mask of the conntrack mark, and a generation. Output: the rules of these five chains.
//
// Invariants:
//   - A mark with a bit outside the mask is never changed and never matches.
//   - A stamp is written in two steps, egress and then ingress, and both must happen in the same generation. A packet
//     that another table queues between the two steps therefore cannot stamp its connection with a later generation.
//
// Out of scope: when to suspend and resume (policy/enforce), and clearing stamps (policy/conntrack/kernel).
package fastpath

import (
	"math"
	"math/bits"
	"reflect"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy/ruleset"
)

// Mask is a contiguous range of bits in the conntrack mark. The lowest bit records the ingress verdict, and the others
// the generation.
type Mask uint32

// Generation identifies one state of the table. It starts at 1.
type Generation uint32

// Suspended is the generation in which every packet is evaluated.
const Suspended Generation = 0

func (m Mask) ingressBit() uint32 { return uint32(m & -m) }

// MaxGeneration returns the highest generation that fits in the mask.
func (m Mask) MaxGeneration() Generation { return m.generationOf(math.MaxUint32) }

func (m Mask) generationShift() int { return bits.TrailingZeros32(uint32(m)) + 1 }

func (m Mask) generationOf(mark uint32) Generation {
	return Generation(mark & uint32(m) >> m.generationShift())
}

// Stamp returns the mark of connections that skip evaluation in generation g.
func (m Mask) Stamp(g Generation) uint32 { return uint32(g)<<m.generationShift() | m.ingressBit() }

// UnusedGenerations returns, in ascending order, the generations that none of the marks contains.
func (m Mask) UnusedGenerations(marks []uint32) []Generation {
	used := map[Generation]bool{}
	for _, mark := range marks {
		used[m.generationOf(mark)] = true
	}
	var unused []Generation
	for g := range m.MaxGeneration() {
		if !used[g+1] {
			unused = append(unused, g+1)
		}
	}
	return unused
}

// Chains returns the fast path's chains in generation g.
func (m Mask) Chains(g Generation) []ruleset.Chain {
	chains := []ruleset.Chain{
		{ChainSpec: ruleset.ChainSpec{Name: ruleset.ChainFastPath}},
		{ChainSpec: ruleset.ChainSpec{Name: ruleset.ChainMarkEgress}},
		{ChainSpec: ruleset.ChainSpec{Name: ruleset.ChainMarkIngress}},
	}
	chains = append(chains, recheckChains(g)...)
	if g == Suspended {
		return chains
	}
	stamp := m.Stamp(g)
	egressAccepted := stamp &^ m.ingressBit()
	// Requiring the established state excludes ICMP errors, which share their connection's conntrack mark but must
	// still be validated.
	chains[0].Rules = []ruleset.Rule{newRule(connMarkEquals(stamp), ruleset.State{States: ruleset.StateEstablished}, ruleset.Verdict{Kind: ruleset.Accept})}
	// Mark only packets that go to a pod or into the mesh. That excludes traffic that the node forwards for other
	// software. It also leaves a connection to an external host unmarked until its first reply, which matters on
	// multi-uplink routers: their postrouting rules choose an uplink only for unmarked connections.
	toPodOrMesh := ruleset.Interface{Field: ruleset.OutInterface, Name: "kith*"}
	chains[1].Rules = []ruleset.Rule{newRule(toPodOrMesh, ruleset.ConnMark{Mask: ^uint32(m)}, ruleset.SetConnMark{Value: egressAccepted})}
	// Never put a connection to one of Kith's node-to-node ports on the fast path. The rules that protect those ports
	// drop only requests, so an accepted reply would otherwise let later requests bypass them.
	notMeshPort := notInSet(ruleset.SetMeshPorts, ruleset.ConnProtocol, ruleset.ServerPort)
	for _, f := range []struct {
		set            string
		client, server ruleset.Field
	}{{ruleset.SetPerPacket4, ruleset.OriginalSource, ruleset.ReplySource}, {ruleset.SetPerPacket6, ruleset.OriginalSource6, ruleset.ReplySource6}} {
		chains[2].Rules = append(chains[2].Rules,
			newRule(connMarkEquals(egressAccepted), notInSet(f.set, f.client), notInSet(f.set, f.server), notMeshPort, ruleset.SetConnMark{Value: stamp}))
	}
	return chains
}

// recheckChains returns the chains that repeat the egress checks for a packet that is about to enter a local pod.
// Without them, a packet could pass the egress checks from before a commit and the ingress checks from after it,
// although each ruleset alone denies it. The chains have rules only while the fast path is suspended, which it is
// around every commit.
func recheckChains(g Generation) []ruleset.Chain {
	const afterIngress = 2
	toPod := ruleset.Interface{Field: ruleset.OutInterface, Name: "kith-*"}
	egress := ruleset.Verdict{Kind: ruleset.Goto, Chain: ruleset.ChainRecheck}
	forward := ruleset.Chain{ChainSpec: ruleset.ChainSpec{Name: ruleset.ChainRecheckForward, Hook: &ruleset.Hook{Type: "filter", Name: "forward", Priority: afterIngress}}}
	output := ruleset.Chain{ChainSpec: ruleset.ChainSpec{Name: ruleset.ChainRecheckOutput, Hook: &ruleset.Hook{Type: "filter", Name: "output", Priority: afterIngress}}}
	if g == Suspended {
		forward.Rules = []ruleset.Rule{newRule(toPod, egress)}
		// IPVS forwards through the output hook.
		output.Rules = []ruleset.Rule{newRule(ruleset.Arrived{}, toPod, ruleset.Direction{Of: ruleset.Original}, egress)}
	}
	return []ruleset.Chain{forward, output}
}

// PutChains sets the fast path's chains in r to generation g. It skips chains that r lacks, as a table found at startup
// may.
func (m Mask) PutChains(r ruleset.Ruleset, g Generation) {
	for _, c := range m.Chains(g) {
		if r.Chains[c.Name] != nil {
			r.Chains[c.Name] = &c
		}
	}
}

// CurrentGeneration returns the generation that the fast path chains in r were built for. It returns Suspended if the
// chains were built for another mask, or were modified.
func (m Mask) CurrentGeneration(r ruleset.Ruleset) Generation {
	first := r.Chains[ruleset.ChainFastPath]
	if first == nil || len(first.Rules) == 0 || len(first.Rules[0].Exprs) == 0 {
		return Suspended
	}
	mark, _ := first.Rules[0].Exprs[0].(ruleset.ConnMark)
	g := m.generationOf(mark.Value)
	for _, c := range m.Chains(g) {
		if !reflect.DeepEqual(r.Chains[c.Name], &c) {
			return Suspended
		}
	}
	return g
}

// Invalidates reports whether t may change a verdict, so that connections on the fast path must be evaluated again.
// Only changes to confirmed path MTUs cannot, because those rules filter only ICMP errors addressed to the node itself.
func Invalidates(t ruleset.Transaction) bool {
	names := slices.Concat(t.DeleteChains, t.DeleteSets)
	for _, s := range t.AddSets {
		names = append(names, s.Name)
	}
	for _, c := range t.AddChains {
		names = append(names, c.Name)
	}
	for _, c := range t.SetRules {
		names = append(names, c.Name)
	}
	affectsVerdicts := func(name string) bool {
		return !strings.HasPrefix(name, ruleset.ChainConfirmedMTU4) && !strings.HasPrefix(name, ruleset.ChainConfirmedMTU6)
	}
	element := func(e ruleset.ElementChange) bool { return affectsVerdicts(e.Set) }
	return slices.ContainsFunc(names, affectsVerdicts) || slices.ContainsFunc(t.AddElements, element) || slices.ContainsFunc(t.DeleteElements, element)
}

// Suspend returns t, extended so that it suspends the fast path.
func Suspend(t ruleset.Transaction) ruleset.Transaction {
	suspended := Mask(0).Chains(Suspended)
	others := slices.DeleteFunc(slices.Clone(t.SetRules), func(c ruleset.Chain) bool {
		return slices.ContainsFunc(suspended, func(e ruleset.Chain) bool { return e.Name == c.Name })
	})
	t.SetRules = append(suspended, others...)
	return t
}

func newRule(exprs ...ruleset.Expr) ruleset.Rule { return ruleset.Rule{Exprs: exprs} }

func connMarkEquals(value uint32) ruleset.Expr {
	return ruleset.ConnMark{Mask: math.MaxUint32, Value: value}
}

func notInSet(set string, fields ...ruleset.Field) ruleset.Expr {
	return ruleset.Lookup{Fields: fields, Op: ruleset.NotEqual, Set: set}
}
