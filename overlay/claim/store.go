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

// Store verifies claims from Node annotations, gossip and the disk cache, and keeps each node's valid claim with the
// highest epoch.
//
// Signing keys come only from Node objects. Once a key has authenticated a node in gossip, it is pinned until the Node
// is deleted, so a client that can write Nodes cannot replace or remove it. Only an [Acceptance] can. Rejected claims
// are counted by cause.
//
// CPU and memory use are bounded for any gossip input: a claim costs at most one rate-limited verification, and only a
// fixed number of claims from unknown nodes are kept for later.
//
// A Store is not safe for concurrent use.
type Store struct {
	gossipPort        uint16
	nodes             map[string]*nodeState
	pending           pendingRecords
	verifyRateLimiter TokenBucket
	rejected          map[rejectionKey]uint64
	unresolved        map[rejectionKey]uint64
	acceptances       map[string]Acceptance
	pinningDisabled   bool
	revision          uint64
}

// Node is a Node object's identity and its raw signing key and claim annotations, which are empty if absent.
type Node struct {
	Name, UID  string
	SigningKey string
	Claim      string
	KeyPinned  bool // true if SigningKey is pinned for this UID; set only in Nodes from Store.WithVerifiedClaims
}

// nodeState is the Store's state for one node.
type nodeState struct {
	uid               string
	key               SigningKey
	keyAnnotation     string // the raw annotation that the key field was parsed from
	claimAnnotation   string
	pinned            bool   // true if only an administrator's Acceptance can replace the signing key
	unacceptedKey     string // the Node's signing key annotation, if it differs from the pinned key
	claim             Claim
	signedBytes       []byte
	verifyRateLimiter TokenBucket
	revision          *uint64 // points to Store.revision
}

// GossipClaim is a claim received through gossip: the member's name, its advertised address, and its signed claim.
type GossipClaim struct {
	Name    string
	Address netip.AddrPort
	Record  []byte
}

// NewStore returns an empty Store for a cluster that gossips on port.
func NewStore(port uint16) *Store {
	return &Store{
		gossipPort:        port,
		nodes:             make(map[string]*nodeState),
		pending:           pendingRecords{records: make(map[string][]byte)},
		verifyRateLimiter: TokenBucket{Burst: 4096, PerSecond: 512},
		rejected:          make(map[rejectionKey]uint64),
		unresolved:        make(map[rejectionKey]uint64),
	}
}

// SetNodes updates the Store with the complete list of Nodes. It verifies the Nodes' annotations, and any gossiped
// claims that were waiting for these Nodes. It returns the resulting rejections, except those that an earlier call has
// returned.
func (s *Store) SetNodes(nodes []Node) []Rejection {
	known := make(map[string]bool, len(nodes))
	var rejections []Rejection
	for i := range nodes {
		known[nodes[i].Name] = true
		for _, err := range []error{s.setNode(&nodes[i]), s.verifyPendingRecord(nodes[i].Name)} {
			var r Rejection
			if errors.As(err, &r) {
				rejections = append(rejections, r)
			}
		}
	}
	for name := range s.nodes {
		if !known[name] {
			delete(s.nodes, name)
			s.revision++
			s.anonymizeRejections(name)
			s.resolveRejections(name)
		}
	}
	return rejections
}

// setNode updates the state for one Node. It discards the old state if the Node's UID has changed, or if its signing
// key has changed and either the old key is not pinned or an administrator has accepted the new key.
func (s *Store) setNode(n *Node) error {
	state := s.nodes[n.Name]
	if state != nil && state.uid == n.UID && state.pinned && (n.SigningKey == state.keyAnnotation || !s.isKeyAccepted(n)) {
		if err := s.keepPinnedKey(state, n); err != nil || state.unacceptedKey != "" {
			return err
		}
	} else if state == nil || state.uid != n.UID || state.keyAnnotation != n.SigningKey {
		state = &nodeState{uid: n.UID, keyAnnotation: n.SigningKey, verifyRateLimiter: TokenBucket{Burst: 64, PerSecond: 4}, revision: &s.revision}
		s.nodes[n.Name] = state
		s.resolveRejections(n.Name)
		s.revision++
		if n.SigningKey == "" {
			return nil
		}
		var err error
		if state.key, err = parseSigningKey(n.SigningKey); err != nil {
			return s.reject(n.Name, NoSigningKey, "annotation %s: %v", SigningKeyAnnotation, err)
		}
		state.pinned = !s.pinningDisabled && (n.KeyPinned || s.isKeyAccepted(n))
	}
	if n.Claim == state.claimAnnotation || state.key == (SigningKey{}) {
		return nil
	}
	state.claimAnnotation = n.Claim
	if n.Claim == "" {
		return nil
	}
	return s.readClaimAnnotation(state, n)
}

// readClaimAnnotation verifies and stores the claim in a Node's annotation.
func (s *Store) readClaimAnnotation(state *nodeState, n *Node) error {
	record, err := base64.StdEncoding.Strict().DecodeString(n.Claim)
	if err != nil {
		return s.reject(n.Name, Malformed, "annotation %s is not base64", Annotation)
	}
	err = state.parseAndStore(n.Name, record)
	if causeOf(err) == OldEpoch {
		return nil // the annotation may simply lag behind gossip
	}
	return s.countRejection(n.Name, err)
}

// verifyPendingRecord verifies the claim, if any, that arrived through gossip before the node's signing key was known.
func (s *Store) verifyPendingRecord(name string) error {
	state := s.nodes[name]
	if state.key == (SigningKey{}) {
		return nil
	}
	record, ok := s.pending.remove(name)
	if !ok {
		return nil
	}
	return s.countRejection(name, state.parseAndStore(name, record))
}

// Verify checks a claim from gossip, stores it if it is new, and pins the node's signing key. A nil error means that
// the claim is the node's current one, and that the member's gossip address is on one of the claim's endpoint IPs.
func (s *Store) Verify(h GossipClaim, now time.Time) error {
	if len(h.Name) > maxRecordSize || len(h.Record) > maxRecordSize {
		return s.reject("", Malformed, "the name or record exceeds the size limit")
	}
	state := s.nodes[h.Name]
	if state == nil || state.key == (SigningKey{}) {
		s.pending.put(h.Name, h.Record)
		return s.reject(h.Name, UnknownNode, "its signing key has not been received from the API server yet")
	}
	if !bytes.Equal(h.Record, state.signedBytes) {
		if err := s.verifyNewClaim(h, state, now); err != nil {
			return s.countRejection(h.Name, err)
		}
	}
	if !s.permitsGossipAddress(state.claim, h.Address) {
		return s.reject(h.Name, WrongAddress, "advertised at %s, which is not an endpoint of its claim", h.Address)
	}
	if !state.pinned && !s.pinningDisabled {
		state.pinned = true
		s.revision++ // makes the caller save the pinned key to the disk cache
	}
	return nil
}

func (s *Store) verifyNewClaim(h GossipClaim, state *nodeState, now time.Time) error {
	signed, err := Parse(h.Record)
	if err != nil {
		return rejectionOf(h.Name, err)
	}
	if signed.Epoch() < state.claim.Epoch {
		return oldEpochRejection(h.Name, signed.Epoch(), state.claim.Epoch)
	}
	if !state.verifyRateLimiter.Take(now) || !s.verifyRateLimiter.Take(now) {
		return newRejection(h.Name, RateLimited, "verification rate limit exceeded")
	}
	return state.verifyAndStore(h.Name, signed)
}

// permitsGossipAddress reports whether addr is the gossip port on one of the claim's endpoint IPs.
func (s *Store) permitsGossipAddress(c Claim, addr netip.AddrPort) bool {
	return addr.Port() == s.gossipPort && slices.ContainsFunc(c.Endpoints, func(ep netip.AddrPort) bool {
		return ep.Addr().Unmap() == addr.Addr().Unmap()
	})
}

func (n *nodeState) parseAndStore(name string, record []byte) error {
	s, err := Parse(record)
	if err != nil {
		return rejectionOf(name, err)
	}
	if s.Epoch() < n.claim.Epoch {
		return oldEpochRejection(name, s.Epoch(), n.claim.Epoch)
	}
	return n.verifyAndStore(name, s)
}

// verifyAndStore verifies and stores a claim whose epoch is at least that of the stored claim. If two different claims
// have the same epoch, it keeps the claim whose encoding sorts last, so that arrival order does not matter.
func (n *nodeState) verifyAndStore(name string, s SignedClaim) error {
	c, err := s.Verify(name, n.uid, n.key)
	if err != nil {
		return rejectionOf(name, err)
	}
	isDuplicateEpoch := c.Epoch == n.claim.Epoch && n.signedBytes != nil && !bytes.Equal(s.raw, n.signedBytes)
	if !isDuplicateEpoch || bytes.Compare(s.raw, n.signedBytes) > 0 {
		n.claim, n.signedBytes = c, s.raw
		*n.revision++
	}
	if isDuplicateEpoch {
		return newRejection(name, DuplicateEpoch, "two different claims of epoch %d", c.Epoch)
	}
	return nil
}

// Revision returns a counter that changes whenever the result of Claims may have changed.
func (s *Store) Revision() uint64 { return s.revision }

// Claims returns every node's current claim, sorted by node name.
func (s *Store) Claims() []Claim {
	out := slices.Grow([]Claim(nil), len(s.nodes))
	for _, state := range s.nodes {
		if state.signedBytes != nil {
			c := state.claim
			c.Endpoints, c.SigningKey = slices.Clone(c.Endpoints), state.key
			out = append(out, c)
		}
	}
	slices.SortFunc(out, func(state, b Claim) int { return strings.Compare(state.Node, b.Node) })
	return out
}

// Endpoints returns the endpoints in the current claim of the node with this name and UID.
func (s *Store) Endpoints(node, uid string) []netip.AddrPort {
	state := s.nodes[node]
	if state == nil || state.uid != uid {
		return nil
	}
	return slices.Clone(state.claim.Endpoints)
}

// WithVerifiedClaims returns a copy of nodes with the annotations replaced by the Store's claims and signing keys.
// Passing the result to SetNodes on a new Store restores this state.
func (s *Store) WithVerifiedClaims(nodes []Node) []Node {
	out := slices.Clone(nodes)
	for i, n := range out {
		out[i].Claim = ""
		state := s.nodes[n.Name]
		if state == nil || state.uid != n.UID {
			continue
		}
		out[i].SigningKey, out[i].KeyPinned = state.keyAnnotation, state.pinned
		if state.signedBytes != nil {
			out[i].Claim = base64.StdEncoding.EncodeToString(state.signedBytes)
		}
	}
	return out
}
