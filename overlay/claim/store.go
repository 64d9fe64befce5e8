package claim

import (
	"bytes"
	"encoding/base64"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// Store judges claims and keeps, for every node, the one of the highest epoch
// that verifies, from the Node object, gossip and the disk alike.
//
// What a claim is judged by comes from Node objects alone. A signing key by which
// a node was heard holds until its Node object is gone: who can write Node objects
// cannot give a node another one, nor take it away. Only an Acceptance lets another
// take its place. What fails is rejected and counted by cause. Work and memory have
// bounds, whatever gossip brings: a record costs at most a verification within a
// budget, and records of nodes that are not known yet are held back in a fixed
// number of places.
//
// It is not safe for concurrent use.
type Store struct {
	port     uint16
	accounts map[string]*account
	held     held
	budget   Budget
	rejected map[rejectionKey]uint64
	accepted map[string]Acceptance
	follows  bool
	revision uint64
}

// Node is what a Node object says of who speaks for it. SigningKey and Claim are the annotations as written; empty
// means absent.
type Node struct {
	Name, UID  string
	SigningKey string
	Claim      string
	KeyHeld    bool // SigningKey holds against another under the same UID; no Node object says this
}

// account is what the store knows of one node.
type account struct {
	uid       string
	key       SigningKey
	signing   string // the annotations, as last judged
	published string
	pinned    bool   // the key holds against another
	other     string // what the Node object names in place of a pinned key
	claim     Claim
	record    []byte
	budget    Budget
	revision  *uint64 // the store's
}

// Heard is what gossip brings: a record under a member's name, and the address
// that the member is said to be at.
type Heard struct {
	Name    string
	Address netip.AddrPort
	Record  []byte
}

// NewStore makes the store of a cluster that gossips on port.
func NewStore(port uint16) *Store {
	return &Store{
		port:     port,
		accounts: make(map[string]*account),
		held:     held{records: make(map[string][]byte)},
		budget:   Budget{Burst: 4096, PerSecond: 512},
		rejected: make(map[rejectionKey]uint64),
	}
}

// SetNodes takes the list of all nodes. It returns what it rejected of their
// claims, each once.
func (s *Store) SetNodes(nodes []Node) []Rejection {
	known := make(map[string]bool, len(nodes))
	var rejections []Rejection
	for i := range nodes {
		known[nodes[i].Name] = true
		for _, err := range []error{s.setNode(&nodes[i]), s.release(nodes[i].Name)} {
			var r Rejection
			if errors.As(err, &r) {
				rejections = append(rejections, r)
			}
		}
	}
	for name := range s.accounts {
		if !known[name] {
			delete(s.accounts, name)
			s.revision++
			s.forgetRejections(name)
		}
	}
	return rejections
}

// setNode opens a new account if this is another node under an old name, or one that
// may have another signing key.
func (s *Store) setNode(n *Node) error {
	a := s.accounts[n.Name]
	if a != nil && a.uid == n.UID && a.pinned && (n.SigningKey == a.signing || !s.accepts(n)) {
		if err := s.hold(a, n); err != nil || a.other != "" {
			return err
		}
	} else if a == nil || a.uid != n.UID || a.signing != n.SigningKey {
		a = &account{uid: n.UID, signing: n.SigningKey, budget: Budget{Burst: 64, PerSecond: 4}, revision: &s.revision}
		s.accounts[n.Name] = a
		s.revision++
		if n.SigningKey == "" {
			return nil
		}
		var err error
		if a.key, err = ParseSigningKey(n.SigningKey); err != nil {
			return s.reject(n.Name, NoSigningKey, "annotation %s: %v", SigningKeyAnnotation, err)
		}
		a.pinned = !s.follows && (n.KeyHeld || s.accepts(n))
	}
	if n.Claim == a.published || a.key == (SigningKey{}) {
		return nil
	}
	a.published = n.Claim
	if n.Claim == "" {
		return nil
	}
	return s.readClaim(a, n)
}

// readClaim judges the claim on a Node object.
func (s *Store) readClaim(a *account, n *Node) error {
	record, err := base64.StdEncoding.Strict().DecodeString(n.Claim)
	if err != nil {
		return s.reject(n.Name, Malformed, "annotation %s is not base64", Annotation)
	}
	err = a.judge(n.Name, record)
	if cause(err) == OldEpoch {
		return nil // an object that lags behind gossip is no lie
	}
	return s.count(n.Name, err)
}

// release judges what was held back until its node is known.
func (s *Store) release(name string) error {
	a := s.accounts[name]
	if a.key == (SigningKey{}) {
		return nil
	}
	record, ok := s.held.take(name)
	if !ok {
		return nil
	}
	return s.count(name, a.judge(name, record))
}

// Verify judges what gossip brings, at a time. A nil error means: this is the
// node's claim, and the member may be where it is said to be.
func (s *Store) Verify(h Heard, now time.Time) error {
	if len(h.Name) > maxHeard || len(h.Record) > maxHeard {
		return s.reject("", Malformed, "the name or record exceeds the size limit")
	}
	a := s.accounts[h.Name]
	if a == nil || a.key == (SigningKey{}) {
		s.held.put(h.Name, h.Record)
		return s.reject(h.Name, UnknownNode, "its signing key has not been received from the API server yet")
	}
	if !bytes.Equal(h.Record, a.record) {
		if err := s.verifyNew(h, a, now); err != nil {
			return s.count(h.Name, err)
		}
	}
	if !s.at(a.claim, h.Address) {
		return s.reject(h.Name, WrongAddress, "advertised at %s, which is not an endpoint of its claim", h.Address)
	}
	if !a.pinned && !s.follows {
		a.pinned = true
		s.revision++ // it is to be kept
	}
	return nil
}

func (s *Store) verifyNew(h Heard, a *account, now time.Time) error {
	signed, err := Parse(h.Record)
	if err != nil {
		return rejectionOf(h.Name, err)
	}
	if signed.Epoch() < a.claim.Epoch {
		return oldEpoch(h.Name, signed.Epoch(), a.claim.Epoch)
	}
	if !a.budget.Take(now) || !s.budget.Take(now) {
		return newRejection(h.Name, TooMany, "verification rate limit exceeded")
	}
	return a.accept(h.Name, signed)
}

// at tells whether a claim lets its member gossip from an address.
func (s *Store) at(c Claim, addr netip.AddrPort) bool {
	return addr.Port() == s.port && slices.ContainsFunc(c.Endpoints, func(ep netip.AddrPort) bool {
		return ep.Addr().Unmap() == addr.Addr().Unmap()
	})
}

func (a *account) judge(name string, record []byte) error {
	s, err := Parse(record)
	if err != nil {
		return rejectionOf(name, err)
	}
	if s.Epoch() < a.claim.Epoch {
		return oldEpoch(name, s.Epoch(), a.claim.Epoch)
	}
	return a.accept(name, s)
}

// accept takes a claim of no lower epoch if it verifies. Of two different ones of
// one epoch the greater stays, so that the order in which they come is nothing.
func (a *account) accept(name string, s SignedClaim) error {
	c, err := s.Verify(name, a.uid, a.key)
	if err != nil {
		return rejectionOf(name, err)
	}
	twice := c.Epoch == a.claim.Epoch && a.record != nil && !bytes.Equal(s.raw, a.record)
	if !twice || bytes.Compare(s.raw, a.record) > 0 {
		a.claim, a.record = c, s.raw
		*a.revision++
	}
	if twice {
		return newRejection(name, EpochTwice, "two different claims of epoch %d", c.Epoch)
	}
	return nil
}

// Revision changes whenever Claims may have changed.
func (s *Store) Revision() uint64 { return s.revision }

// Claims returns every node's claim, by name.
func (s *Store) Claims() []Claim {
	var out []Claim
	for _, a := range s.accounts {
		if a.record != nil {
			c := a.claim
			c.Endpoints, c.Signing = slices.Clone(c.Endpoints), a.key
			out = append(out, c)
		}
	}
	slices.SortFunc(out, func(a, b Claim) int { return strings.Compare(a.Node, b.Node) })
	return out
}

// Endpoints returns those of the claim that holds for a node.
func (s *Store) Endpoints(node, uid string) []netip.AddrPort {
	a := s.accounts[node]
	if a == nil || a.uid != uid {
		return nil
	}
	return slices.Clone(a.claim.Endpoints)
}

// Published returns the nodes with each one's claim and signing key as the store has
// them in place of the annotations: what has to be kept to begin from here again.
func (s *Store) Published(nodes []Node) []Node {
	out := slices.Clone(nodes)
	for i, n := range out {
		out[i].Claim = ""
		a := s.accounts[n.Name]
		if a == nil || a.uid != n.UID {
			continue
		}
		out[i].SigningKey, out[i].KeyHeld = a.signing, a.pinned
		if a.record != nil {
			out[i].Claim = base64.StdEncoding.EncodeToString(a.record)
		}
	}
	return out
}
