// Package netwalk predicts what one network namespace does with a new connection, without sending a packet.
//
// Input: a Connection, and the namespace's interfaces, route lookups and rules of nftables, iptables-nft and
// iptables-legacy. Output: checks that name the route taken, or the rule or route that stops the connection. Firewalls
// evaluates only the filter rules, for connections whose pods and routes need not exist. It also searches them for the
// rules that a whole range of connections can reach. FIB evaluates the routing rules.
//
// Invariants: nothing in the kernel changes. A condition that cannot be evaluated is tried both ways, and the result is
// unknown unless all alternatives agree. The work for one connection is bounded by maxRuleEvaluations.
//
// Out of scope: Kith's policy tables (policy/sim), tc and eBPF programs, and IPsec. Walk detects IPVS, but
// does not evaluate it.
package netwalk

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/internal/agentapi"
)

// Connection is a connection as one network namespace is expected to handle it.
type Connection struct {
	Protocol uint8
	Source   netip.Addr
	// Dialed is the destination before DNAT, and Target the one after it.
	Dialed, Target netip.AddrPort
	// Masquerade is set if the source is translated to the address of the outgoing interface.
	Masquerade bool
	// SourceAfterSNAT, if valid, is the source that Kith's rules choose. Mark holds the bits that they set before
	// routing.
	SourceAfterSNAT netip.Addr
	Mark            uint32
	// MarkTowardMesh holds the bits that they set on the packets for a side that is reached through the mesh.
	MarkTowardMesh uint32
	Client, Server Side
}

// Side locates the client or the server of a connection. The zero value accepts whatever route the kernel selects.
type Side struct {
	// Local is set for a socket in this namespace.
	Local bool
	// Interfaces lists the interfaces through which the client or server can be reached.
	Interfaces []string
	// Multihomed is set if the client or server may also be reachable through interfaces that are not listed. A route
	// through another interface is then reported as diverted instead of failed.
	Multihomed bool
}

// maxRuleEvaluations limits the number of rule evaluations for one connection, summed over all simulation runs.
const maxRuleEvaluations = 1_000_000

// Walk follows the handshake of a connection through the network namespace of the calling thread.
func Walk(c Connection) []agentapi.Check {
	k, err := openNftablesReader(0, c.Source)
	if err != nil {
		return []agentapi.Check{checkFromError(err)}
	}
	defer k.close()
	if err := k.addLegacyTables(); err != nil {
		return []agentapi.Check{checkFromError(fmt.Errorf("read iptables-legacy tables: %w", err))}
	}
	var (
		options          alternatives
		passed           *walk
		stopped          []agentapi.Check
		otherEndpointErr error
		choseTarget      bool
	)
	for more := true; more; more = options.next() {
		w := walk{Connection: c, kernel: k, alternatives: &options}
		switch err := w.simulateHandshake(); {
		case options.rulesEvaluated > maxRuleEvaluations:
			return []agentapi.Check{checkFromError(err)}
		case err == nil:
			passed = &w
		case w.choseOtherEndpoint:
			otherEndpointErr = err
		default:
			stopped = append(stopped, checkFromError(err))
			choseTarget = choseTarget || w.replyTuple.source == c.Target
		}
	}
	switch {
	case len(stopped) == 0 && passed == nil:
		return []agentapi.Check{checkFromError(otherEndpointErr)}
	case len(stopped) == 0:
		passed.checkNeighborDiscovery()
		return passed.successChecks()
	}
	if i := slices.IndexFunc(stopped, func(c agentapi.Check) bool { return c.Result != agentapi.CheckFailed }); i >= 0 {
		return stopped[i : i+1]
	}
	// If no run chose Target, the failure is not about that endpoint, and a run that chose another one contradicts it.
	mayUseOtherEndpoint := otherEndpointErr != nil && !choseTarget
	if passed != nil || mayUseOtherEndpoint {
		stopped[0].Result = agentapi.CheckUnknown
		stopped[0].Detail = "depending on a condition that Kith cannot evaluate, " + stopped[0].Detail
	}
	return stopped[:1]
}

// findingError is an error that ends the simulation early. It carries the check to report, such as the rule that drops
// the packet.
type findingError agentapi.Check

func (f findingError) Error() string { return f.Detail }

func newFinding(kind agentapi.CheckKind, result agentapi.CheckResult, format string, args ...any) error {
	return findingError{Kind: kind, Result: result, Detail: fmt.Sprintf(format, args...)}
}

func checkFromError(err error) agentapi.Check {
	if f, ok := errors.AsType[findingError](err); ok {
		return agentapi.Check(f)
	}
	return agentapi.Check{Kind: agentapi.CheckFirewall, Result: agentapi.CheckUnknown, Detail: "routes and firewalls were not checked: " + err.Error()}
}

// alternatives enumerates, depth first, the outcomes of conditions that cannot be evaluated. The handshake is simulated
// once per combination. Each run repeats the previous run's choices, but advances the last choice that has an untried
// value.
type alternatives struct {
	choices         []choicePoint
	nextChoiceIndex int
	rulesEvaluated  int
	// descending reverses the order of the values, so that no unknown condition is true in the first run.
	descending bool
}

type choicePoint struct{ selected, valueCount uint32 }

// choose returns the value in [0, n) that the current run takes at its next choice point.
func (a *alternatives) choose(n uint32) uint32 {
	if a.nextChoiceIndex == len(a.choices) {
		a.choices = append(a.choices, choicePoint{valueCount: n})
	}
	a.nextChoiceIndex++
	selected := a.choices[a.nextChoiceIndex-1].selected
	if a.descending {
		return n - 1 - selected
	}
	return selected
}

// next prepares the choices for the next run. It returns false once all combinations have been tried.
func (a *alternatives) next() bool {
	a.nextChoiceIndex = 0
	for i, c := range slices.Backward(a.choices) {
		if c.selected+1 < c.valueCount {
			a.choices[i].selected++
			a.choices = a.choices[:i+1]
			return true
		}
	}
	return false
}
