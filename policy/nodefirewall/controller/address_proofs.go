package controller

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/ruleset"
)

const (
	tokenLen = 16
	// An address that is not proved is challenged again after firstChallengeDelay. The delay doubles up to
	// lastChallengeDelay, because many addresses, such as that of a local bridge, are never reachable.
	firstChallengeDelay = 250 * time.Millisecond
	lastChallengeDelay  = 5 * time.Minute
	// proofTimeout is how long a proof may take before the address counts as unreachable.
	proofTimeout = time.Second
)

// AddressProofs finds out which of the addresses that other nodes claim are really theirs. It sends a random token to
// each address, outside the tunnel. An address is proved once a node that claims it returns the token through the
// tunnel, where WireGuard authenticates the sender. A proof is renewed regularly, and expires otherwise, because
// another host may get the address of a node that is down.
//
// The zero value sends nothing.
type AddressProofs struct {
	// Lifetime is how long a proof lasts. It must cover an agent's restart.
	Lifetime time.Duration
	// SendChallenge sends a token to an address. OnChange is called after the proved addresses have changed.
	SendChallenge func(to netip.Addr, token []byte) error
	OnChange      func()

	dueChanged, provedChanged task.Signal

	mu     sync.Mutex
	claims map[netip.Addr]*claimState
	// isInherited reports whether the previous agent had proved an address. It is nil after the first claims.
	isInherited func(netip.Addr) bool
}

type claimState struct {
	nodefirewall.AddressClaim
	token  [tokenLen]byte
	proved bool
	// since is when the claim appeared, due is the time of the next challenge, and expiry is the end of the proof.
	since, due, expiry, deniedAt time.Time
	delay                        time.Duration
}

// inherit keeps the proofs in the table that an earlier agent or the boot unit has loaded.
func (p *AddressProofs) inherit(table ruleset.Ruleset) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.isInherited = func(addr netip.Addr) bool { return nodefirewall.IsProvedIn(table, addr) }
}

// setClaims replaces the addresses to prove.
func (p *AddressProofs) setClaims(claims map[netip.Addr]nodefirewall.AddressClaim) {
	p.mu.Lock()
	defer p.mu.Unlock()
	next := map[netip.Addr]*claimState{}
	for addr, claim := range claims {
		s := p.claims[addr]
		if s == nil {
			s = &claimState{proved: p.isInherited != nil && p.isInherited(addr), since: time.Now(), expiry: time.Now().Add(p.Lifetime)}
			rand.Read(s.token[:])
		}
		if !slices.Equal(s.Nodes, claim.Nodes) {
			s.due, s.delay = time.Now(), firstChallengeDelay
			p.dueChanged.Notify()
		}
		s.AddressClaim, next[addr] = claim, s
	}
	p.claims, p.isInherited = next, nil
}

// Run sends the challenges until ctx is canceled.
func (p *AddressProofs) Run(ctx context.Context) error {
	for changed := p.dueChanged.Subscribe(); ; {
		tokens, next := p.takeDue(time.Now())
		for addr, token := range tokens {
			_ = p.SendChallenge(addr, token[:]) // an address without a route stays unproved
		}
		var due <-chan time.Time
		if !next.IsZero() {
			due = time.After(time.Until(next))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-due:
		}
	}
}

// takeDue ends the expired proofs. It returns the tokens to send now, and when it must be called again.
func (p *AddressProofs) takeDue(now time.Time) (tokens map[netip.Addr][tokenLen]byte, next time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	tokens = map[netip.Addr][tokenLen]byte{}
	for addr, s := range p.claims {
		if s.proved && !s.expiry.After(now) {
			s.proved = false
			p.OnChange()
		}
		if !s.due.After(now) {
			tokens[addr] = s.token
			s.due, s.delay = now.Add(s.delay), min(2*s.delay, lastChallengeDelay)
		}
		if next.IsZero() || s.due.Before(next) {
			next = s.due
		}
		if s.proved && s.expiry.Before(next) {
			next = s.expiry
		}
	}
	return tokens, next
}

// Receive handles a token that a node has returned through the tunnel.
func (p *AddressProofs) Receive(node string, token []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.claims {
		if subtle.ConstantTimeCompare(s.token[:], token) == 1 && slices.Contains(s.Nodes, node) {
			rand.Read(s.token[:])
			s.due, s.expiry, s.delay = time.Now().Add(p.Lifetime/renewalsPerTimeout), time.Now().Add(p.Lifetime), firstChallengeDelay
			p.dueChanged.Notify()
			if !s.proved {
				s.proved = true
				p.provedChanged.Notify()
				p.OnChange()
			}
		}
	}
}

// proved returns the proved addresses in order, and whether that is all claimed addresses.
func (p *AddressProofs) proved() (all []netip.Addr, complete bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for addr, s := range p.claims {
		if s.proved {
			all = append(all, addr)
		}
	}
	slices.SortFunc(all, netip.Addr.Compare)
	return all, len(all) == len(p.claims)
}

// await returns the proved addresses once all claims are proved, or after proofTimeout.
func (p *AddressProofs) await() []netip.Addr {
	changed, timeout := p.provedChanged.Subscribe(), time.After(proofTimeout)
	defer p.provedChanged.Unsubscribe(changed)
	for {
		all, complete := p.proved()
		if complete {
			return all
		}
		select {
		case <-changed:
		case <-timeout:
			return all
		}
	}
}

// noteDenied challenges a claimed address again, because the firewall has denied a packet from it.
func (p *AddressProofs) noteDenied(addr netip.Addr) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := p.claims[addr]; s != nil && !s.proved && time.Since(s.deniedAt) > proofTimeout {
		s.deniedAt, s.due = time.Now(), time.Now()
		p.dueChanged.Notify()
	}
}

// problems reports the unproved addresses of other nodes' interfaces from which packets were denied recently.
func (p *AddressProofs) problems() (all []agentapi.Problem) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, addr := range slices.SortedFunc(maps.Keys(p.claims), netip.Addr.Compare) {
		s := p.claims[addr]
		deniedRecently := time.Since(s.deniedAt) < problems.Of(agentapi.CodeNodeAddressUnproved).Retention
		if !s.proved && s.OnInterface && deniedRecently && time.Since(s.since) > 5*proofTimeout {
			all = append(all, problems.WithDefaults(agentapi.Problem{
				Code: agentapi.CodeNodeAddressUnproved, Object: "node " + s.Nodes[0],
				Detail: fmt.Sprintf("the node firewall denies packets from its address %s, because it has not confirmed a ping to that address", addr),
			}))
		}
	}
	return all
}
