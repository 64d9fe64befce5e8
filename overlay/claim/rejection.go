package claim

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
)

// Cause identifies why a claim was rejected. Rejections are counted by cause.
type Cause string

// The causes for rejecting a claim.
const (
	UnknownNode       Cause = "unknown-node"
	NoSigningKey      Cause = "no-signing-key"
	SigningKeyChanged Cause = "other-signing-key"
	UnknownVersion    Cause = "version"
	Malformed         Cause = "malformed"
	BadSignature      Cause = "bad-signature"
	NoKeyPossession   Cause = "not-its-wireguard-key"
	OldEpoch          Cause = "old-epoch"
	DuplicateEpoch    Cause = "epoch-twice"
	WrongAddress      Cause = "wrong-address"
	AddressConflict   Cause = "address-conflict"
	RateLimited       Cause = "too-many"
)

// Causes returns all causes.
func Causes() []Cause {
	return []Cause{
		UnknownNode, NoSigningKey, SigningKeyChanged, UnknownVersion, Malformed, BadSignature, NoKeyPossession, OldEpoch, DuplicateEpoch, WrongAddress,
		AddressConflict, RateLimited,
	}
}

// Stale reports whether the cause can result from merely outdated information rather than an attack or fault, because
// gossip and the API server deliver updates with different delays.
func (c Cause) Stale() bool { return c == OldEpoch || c == UnknownNode || c == AddressConflict }

// Rejection is the error for a rejected claim. Node is the name under which the claim was received.
type Rejection struct {
	Node   string
	Cause  Cause
	Detail string
}

func (r Rejection) Error() string {
	return fmt.Sprintf("claim of node %q rejected: %s", r.Node, r.Detail)
}

// RejectionCount is the number of claims rejected for one node and cause. Claims for unknown node names are counted
// together, with an empty Node field.
type RejectionCount struct {
	Node  string
	Cause Cause
	Count uint64
}

type rejectionKey struct {
	node  string
	cause Cause
}

func newRejection(node string, cause Cause, format string, args ...any) Rejection {
	return Rejection{Node: node, Cause: cause, Detail: fmt.Sprintf(format, args...)}
}

func oldEpochRejection(node string, got, have uint64) Rejection {
	return newRejection(node, OldEpoch, "epoch %d is older than the current epoch %d", got, have)
}

// rejectionOf converts an error from Parse or SignedClaim.Verify to a Rejection.
func rejectionOf(node string, err error) Rejection {
	c := Malformed
	switch {
	case errors.Is(err, errVersion):
		c = UnknownVersion
	case errors.Is(err, errSignature):
		c = BadSignature
	case errors.Is(err, errPossession):
		c = NoKeyPossession
	}
	return Rejection{Node: node, Cause: c, Detail: err.Error()}
}

func causeOf(err error) Cause {
	var r Rejection
	errors.As(err, &r)
	return r.Cause
}

// Reject counts a rejection that was detected outside the Store.
func (s *Store) Reject(r Rejection) { s.countRejection(r.Node, r) }

func (s *Store) reject(node string, cause Cause, format string, args ...any) error {
	return s.countRejection(node, newRejection(node, cause, format, args...))
}

func (s *Store) countRejection(node string, err error) error {
	if err == nil {
		return nil
	}
	if s.nodes[node] == nil {
		node = ""
	}
	key := rejectionKey{node, causeOf(err)}
	s.rejected[key]++
	s.unresolved[key]++
	return err
}

// resolveRejections removes a node's rejections from the result of Unresolved.
func (s *Store) resolveRejections(node string) {
	maps.DeleteFunc(s.unresolved, func(key rejectionKey, _ uint64) bool { return key.node == node })
}

// anonymizeRejections adds a deleted node's rejection counts to the counts for unknown nodes, which have the empty
// name.
func (s *Store) anonymizeRejections(node string) {
	for key, n := range s.rejected {
		if key.node == node {
			delete(s.rejected, key)
			s.rejected[rejectionKey{cause: key.cause}] += n
		}
	}
}

// Rejected returns the rejection counts since the Store was created, sorted by node and cause.
func (s *Store) Rejected() []RejectionCount { return sortedRejections(s.rejected) }

// Unresolved is like Rejected, but a node's counts start again when the Store adopts a new signing key or UID for the
// node, and end when the Node is deleted.
func (s *Store) Unresolved() []RejectionCount { return sortedRejections(s.unresolved) }

func sortedRejections(counts map[rejectionKey]uint64) []RejectionCount {
	out := make([]RejectionCount, 0, len(counts))
	for key, n := range counts {
		out = append(out, RejectionCount{Node: key.node, Cause: key.cause, Count: n})
	}
	slices.SortFunc(out, func(a, b RejectionCount) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.Cause, b.Cause))
	})
	return out
}

// maxPendingRecords limits how many claims are stored while their Node is still unknown. maxRecordSize limits the
// length, in bytes, of a claim or member name from gossip.
const (
	maxPendingRecords = 256
	maxRecordSize     = 512
)

// pendingRecords holds the latest signed claim of each gossip member whose Node is not known yet. When it is full, it
// evicts the member that was added first.
type pendingRecords struct {
	records        map[string][]byte
	insertionOrder []string
}

func (r *pendingRecords) put(name string, record []byte) {
	if _, ok := r.records[name]; !ok {
		if len(r.insertionOrder) == maxPendingRecords {
			delete(r.records, r.insertionOrder[0])
			r.insertionOrder = slices.Delete(r.insertionOrder, 0, 1)
		}
		r.insertionOrder = append(r.insertionOrder, name)
	}
	r.records[name] = slices.Clone(record)
}

func (r *pendingRecords) remove(name string) ([]byte, bool) {
	record, ok := r.records[name]
	if ok {
		delete(r.records, name)
		r.insertionOrder = slices.DeleteFunc(r.insertionOrder, func(n string) bool { return n == name })
	}
	return record, ok
}
