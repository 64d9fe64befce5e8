package fqdn

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/policy/dns"
)

const (
	// mostNames bounds of how many addresses a pod's names are remembered. Who gets more answers gets them again.
	mostNames = 128
	// longestName is how long a name may be.
	longestName = 253
)

// askedFor is the name that a pod last asked for when a server answered with an address. It is what the server said to this pod, and no
// proof of whose the address is.
type askedFor map[netip.Addr]string

// note takes in an answer. Of the names on the way to an address, the one that was asked for is the first.
func (a askedFor) note(told []dns.Telling) {
	for _, one := range slices.Backward(told) {
		if _, known := a[one.Address]; !known && len(a) >= mostNames {
			clear(a)
		}
		if name := string(one.Name); plain(name) {
			a[one.Address] = name
		}
	}
}

// plain reports whether a name is one that a rule can have, and that a terminal shows as it is.
func plain(name string) bool {
	odd := func(r rune) bool { return !('a' <= r && r <= 'z' || '0' <= r && r <= '9' || r == '-' || r == '.') }
	return name != "" && len(name) <= longestName && strings.Contains(name, ".") && !strings.ContainsFunc(name, odd)
}

// NameOf returns the name that a pod of this node last asked for when a server answered with an address. It is empty where nobody listens
// to what the pod is answered.
func (t *Tracker) NameOf(pod, address netip.Addr) string {
	t.mu.Lock()
	defer t.mu.Unlock()
	listener, listens := t.listeners[pod]
	if known := t.answers[listener.Interface]; listens && known != nil {
		return known.names[address]
	}
	return ""
}
