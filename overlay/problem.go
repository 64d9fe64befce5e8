package overlay

import (
	"cmp"
	"fmt"
	"slices"
)

// ProblemKind identifies the cause of a [Problem].
type ProblemKind string

// The problems that Grant and Compute report. None is fatal: both functions leave out the offending CIDR, address or
// key, and continue.
const (
	OwnNodeMissing   ProblemKind = "own-node-missing"
	OwnKeyDiffers    ProblemKind = "own-key-differs"
	NoPodCIDR        ProblemKind = "no-pod-cidr"
	CIDRRefused      ProblemKind = "cidr-refused"
	CIDRTaken        ProblemKind = "cidr-taken"
	CIDRCoversNodes  ProblemKind = "cidr-covers-nodes"
	AddressRefused   ProblemKind = "address-refused"
	EndpointRefused  ProblemKind = "endpoint-refused"
	ClaimMissing     ProblemKind = "claim-missing"
	KeyTaken         ProblemKind = "key-taken"
	NoEndpoint       ProblemKind = "no-endpoint"
	UnderlayTooSmall ProblemKind = "underlay-too-small"

	// CIDRCoversReserved reports a CIDR that stays granted although a gateway or DNS server has appeared in it.
	CIDRCoversReserved ProblemKind = "cidr-covers-reserved"

	// AddressReused is a DuplicateAddress within one site while node traffic is encrypted.
	AddressReused ProblemKind = "address-reused"

	NotMigrated        ProblemKind = "not-migrated"
	NodeTrafficPending ProblemKind = "node-traffic-pending"
	PodsToNodePending  ProblemKind = "pods-to-node-pending"
	NodeTrafficRefused ProblemKind = "node-traffic-refused"
	DuplicateAddress   ProblemKind = "duplicate-address"
	SitesUnsupported   ProblemKind = "sites-unsupported"
	HubEndpointInvalid ProblemKind = "hub-endpoint-invalid"
	NoHub              ProblemKind = "no-hub"
)

// IsNormalDuringJoin reports whether a healthy new node can pass through this state. A node publishes its pod CIDR, its
// keys and its advertisement in separate updates.
func (k ProblemKind) IsNormalDuringJoin() bool {
	return k == NoPodCIDR || k == ClaimMissing || k == NodeTrafficPending || k == PodsToNodePending
}

// Problem tells the operator what was left out of the mesh, and why. Problems are comparable, so that a caller can
// report each one once.
type Problem struct {
	Kind   ProblemKind
	Node   string
	Detail string
}

func (p Problem) String() string { return fmt.Sprintf("node %s: %s", p.Node, p.Detail) }

type problemList []Problem

func (p *problemList) add(kind ProblemKind, node, format string, args ...any) {
	*p = append(*p, Problem{Kind: kind, Node: node, Detail: fmt.Sprintf(format, args...)})
}

func (p problemList) sorted() []Problem {
	slices.SortFunc(p, func(a, b Problem) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Detail, b.Detail))
	})
	return p
}
