package fqdn

import (
	"context"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/ruleset"
)

// An element in a set of open connections expires ruleset.DynamicSetTimeout after the last packet, but conntrack keeps
// an idle TCP connection for days. Every renewInterval, the tracker therefore renews the elements that have less than
// renewBelow left and still have a conntrack entry. The difference between the two is how long the agent may be down.
// It also leaves room for retries, because a dump of a changing set can miss an element.
//
// A longer timeout would need no renewal, but the IPs of closed connections would fill the sets.
const (
	renewInterval = 10 * time.Minute
	renewBelow    = 40 * time.Minute
)

// ConntrackTable lists the node's conntrack entries.
type ConntrackTable interface {
	Each(func(conntrack.Connection, func() conntrack.EntryKey)) error
}

// KeepIdleConnections makes domain rules allow an idle connection for as long as table has its entry. It must be called
// before Run.
func (t *Tracker) KeepIdleConnections(table ConntrackTable) { t.conntrack = table }

// ipPair is the key of a domain's sets: a pod's IP, and the server's IP after DNAT.
type ipPair struct{ pod, server netip.Addr }

func pairOf(e ruleset.ElementChange) ipPair {
	key := []byte(e.Key.Low)
	pod, _ := netip.AddrFromSlice(key[:len(key)/2])
	server, _ := netip.AddrFromSlice(key[len(key)/2:])
	return ipPair{pod, server}
}

// renewIdleConnections renews the elements that are due. It dumps conntrack at most once, and only if an element is
// due. A conntrack entry alone never creates an element, because it does not show which rule allowed the connection.
func (t *Tracker) renewIdleConnections(ctx context.Context) error {
	pods, sets := t.podsAndOpenConnectionSets()
	connectedPairs := sync.OnceValues(func() (map[ipPair]bool, error) { return t.connectedPairs(pods) })
	var failed error
	for set := range sets {
		if ctx.Err() != nil {
			return ctx.Err()
		}
		due, err := t.sets.RemainingTimeouts(set)
		failed = errors.Join(failed, err)
		maps.DeleteFunc(due, func(_ ruleset.ElementChange, left time.Duration) bool { return left >= renewBelow })
		if len(due) == 0 {
			continue
		}
		connected, err := connectedPairs()
		if err != nil {
			return errors.Join(failed, err)
		}
		maps.DeleteFunc(due, func(e ruleset.ElementChange, _ time.Duration) bool { return !connected[pairOf(e)] })
		for batch := range slices.Chunk(slices.Collect(maps.Keys(due)), maintenanceBatch) {
			failed = errors.Join(failed, t.renew(ctx, batch))
		}
	}
	return failed
}

// podsAndOpenConnectionSets returns the IPs of the pods with domain rules, and their domains' sets of open connections.
func (t *Tracker) podsAndOpenConnectionSets() (pods map[netip.Addr]bool, sets map[string]bool) {
	t.mu.Lock()
	clients := maps.Clone(t.monitoredPods)
	t.mu.Unlock()
	pods, sets = map[netip.Addr]bool{}, map[string]bool{}
	for address, client := range clients {
		for _, answerSet := range client.Sets() {
			pods[address] = true
			sets[compile.OpenConnectionElement(ruleset.ElementChange{Set: answerSet}).Set] = true
		}
	}
	return pods, sets
}

// connectedPairs returns the IPs of the conntrack entries whose client is one of pods.
func (t *Tracker) connectedPairs(pods map[netip.Addr]bool) (map[ipPair]bool, error) {
	pairs := map[ipPair]bool{}
	err := t.conntrack.Each(func(c conntrack.Connection, _ func() conntrack.EntryKey) {
		if pods[c.ClientIP] {
			pairs[ipPair{c.ClientIP, c.ServerIP}] = true
		}
	})
	return pairs, err
}

// renew restarts the timeouts of elements, as a packet would.
func (t *Tracker) renew(ctx context.Context, elements []ruleset.ElementChange) error {
	timeouts := map[ruleset.ElementChange]time.Duration{}
	for _, e := range elements {
		timeouts[e] = ruleset.DynamicSetTimeout
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.sets.AddWithTimeout(ctx, timeouts)
}
