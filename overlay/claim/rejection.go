package claim

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// Cause names why a claim was rejected, for counting.
type Cause string

// The causes.
const (
	UnknownNode     Cause = "unknown-node"
	NoSigningKey    Cause = "no-signing-key"
	OtherKey        Cause = "other-signing-key"
	OtherVersion    Cause = "version"
	Malformed       Cause = "malformed"
	BadSignature    Cause = "bad-signature"
	NotItsKey       Cause = "not-its-wireguard-key"
	OldEpoch        Cause = "old-epoch"
	EpochTwice      Cause = "epoch-twice"
	WrongAddress    Cause = "wrong-address"
	AddressConflict Cause = "address-conflict"
	TooMany         Cause = "too-many"
)

// Causes returns all causes.
func Causes() []Cause {
	return []Cause{
		UnknownNode, NoSigningKey, OtherKey, OtherVersion, Malformed, BadSignature, NotItsKey, OldEpoch, EpochTwice, WrongAddress,
		AddressConflict, TooMany,
	}
}

// Stale tells of a cause that also occurs where nobody lies: news travel by several
// ways, and one is the first.
func (c Cause) Stale() bool { return c == OldEpoch || c == UnknownNode || c == AddressConflict }

// Rejection is a claim that was not taken. Node is the name it came under.
type Rejection struct {
	Node   string
	Cause  Cause
	Detail string
}

func (r Rejection) Error() string {
	return fmt.Sprintf("claim of node %q rejected: %s", r.Node, r.Detail)
}

// Rejections are how many claims under one name were rejected for one cause. Names
// that no Node has are counted together, under the empty one.
type Rejections struct {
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

func oldEpoch(node string, got, have uint64) Rejection {
	return newRejection(node, OldEpoch, "epoch %d is older than the current epoch %d", got, have)
}

// rejectionOf turns an error of the codec or of Verify into a rejection.
func rejectionOf(node string, err error) Rejection {
	c := Malformed
	switch {
	case errors.Is(err, ErrVersion):
		c = OtherVersion
	case errors.Is(err, ErrSignature):
		c = BadSignature
	case errors.Is(err, ErrPossession):
		c = NotItsKey
	}
	return Rejection{Node: node, Cause: c, Detail: err.Error()}
}

func cause(err error) Cause {
	var r Rejection
	errors.As(err, &r)
	return r.Cause
}

// Reject counts a rejection that others than the store have found reason for.
func (s *Store) Reject(r Rejection) { s.count(r.Node, r) }

func (s *Store) reject(node string, cause Cause, format string, args ...any) error {
	return s.count(node, newRejection(node, cause, format, args...))
}

func (s *Store) count(node string, err error) error {
	if err == nil {
		return nil
	}
	if s.accounts[node] == nil {
		node = ""
	}
	s.rejected[rejectionKey{node, cause(err)}]++
	return err
}

// forgetRejections keeps the counts of a node that is gone under no name.
func (s *Store) forgetRejections(node string) {
	for key, n := range s.rejected {
		if key.node == node {
			delete(s.rejected, key)
			s.rejected[rejectionKey{cause: key.cause}] += n
		}
	}
}

// Rejected returns what was rejected since the store was made, by node and cause.
func (s *Store) Rejected() []Rejections {
	out := make([]Rejections, 0, len(s.rejected))
	for key, n := range s.rejected {
		out = append(out, Rejections{Node: key.node, Cause: key.cause, Count: n})
	}
	slices.SortFunc(out, func(a, b Rejections) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.Cause, b.Cause))
	})
	return out
}

// maxHeld bounds the records that wait for their node to be known, maxHeard a record and a name.
const (
	maxHeld  = 256
	maxHeard = 512
)

// held keeps the latest record of each name; the name that came first goes first.
type held struct {
	records map[string][]byte
	order   []string
}

func (h *held) put(name string, record []byte) {
	if _, ok := h.records[name]; !ok {
		if len(h.order) == maxHeld {
			delete(h.records, h.order[0])
			h.order = slices.Delete(h.order, 0, 1)
		}
		h.order = append(h.order, name)
	}
	h.records[name] = slices.Clone(record)
}

func (h *held) take(name string) ([]byte, bool) {
	record, ok := h.records[name]
	if ok {
		delete(h.records, name)
		h.order = slices.DeleteFunc(h.order, func(n string) bool { return n == name })
	}
	return record, ok
}
