// Package flow models what nodes record of connections: who opened one to whom, and which policy allowed or denied it.
//
// Input: Records, one for each end that decides: egress on the sender's node, ingress on the receiver's. Output: a Ring that
// keeps the newest within a number of bytes, those that a Query asks for, and sentences about them. A Record's JSON form stays
// compatible: fields are added, never renamed or given another meaning (docs/operations/flows.md has them).
//
// Invariants: a Ring never holds more bytes than it may; equal records within Window are one with a count; who reads slower than
// records come learns how many are missing.
//
// Out of scope: where records come from, and how they are sent (policy/flow/hear, policy/observe, policy/flow/stream).
package flow

import (
	"cmp"
	"iter"
	"net/netip"
	"slices"
	"strconv"
	"time"
)

// End is the end of a connection that decided.
type End string

// The ends, by the directions of policies.
const (
	Egress  End = "egress"
	Ingress End = "ingress"
)

// Verdict says what became of a connection at an end.
type Verdict string

// The verdicts.
const (
	Allowed Verdict = "allowed"
	Denied  Verdict = "denied"
)

// Record is a connection that began, or a packet that was denied, as one end decided. It stands for Count of them that are equal
// but for the source's port. One with Lost says how many records are missing, and nothing else but Time, Node,
// Verdict and Cause.
type Record struct {
	Time time.Time `json:"time"` // of several, the last
	Node string    `json:"node"` // that recorded it
	// Heard says that Node denied it to a pod of another node, which keeps what it heard of that.
	Heard   bool    `json:"heard,omitempty"`
	End     End     `json:"end,omitempty"`
	Verdict Verdict `json:"verdict,omitempty"` // the kernel's
	// Specified is what the policies ask for as they are when the record is made, where that is not what the kernel did.
	Specified   Verdict `json:"specified,omitempty"`
	Protocol    string  `json:"protocol,omitempty"` // TCP, UDP, SCTP, ICMP, ICMPv6, or a number
	Source      Party   `json:"source,omitzero"`
	Destination Party   `json:"destination,omitzero"` // who really answers
	// Service is the address that the source asked, where that is another than Destination's.
	Service netip.AddrPort `json:"service,omitzero"`
	*Why
	// Audit is what would become of it if the policies in audit mode were enforced, where that is something else.
	Audit *Audit `json:"audit,omitempty"`
	Count uint64 `json:"count,omitempty"`
	*Ending

	Lost  uint64 `json:"lost,omitempty"`
	Cause string `json:"cause,omitempty"`
}

// Party is a source or a destination.
type Party struct {
	Address netip.Addr `json:"address"`
	Port    uint16     `json:"port,omitempty"`
	// Domain is the name that the source last asked for when a name server answered with this address. Nobody has proved whose it is.
	Domain string `json:"domain,omitempty"`
	*Who
}

// Who is behind an address of the cluster: a pod, or a node itself, which has no Pod. Nobody is behind what is outside, and
// behind an address that no known pod has.
type Who struct {
	Namespace string            `json:"namespace,omitempty"`
	Pod       string            `json:"pod,omitempty"`
	Labels    map[string]string `json:"labels,omitempty"`
	Workload  string            `json:"workload,omitempty"` // kind/name, of whom the pod is
	Node      string            `json:"node,omitempty"`
}

// Why is what decided.
type Why struct {
	Tier string `json:"tier,omitempty"` // Admin, NetworkPolicy or Baseline; empty when no policy decided
	// Policy is the one whose rule decided, with the index of that rule.
	Policy string `json:"policy,omitempty"`
	Rule   *int   `json:"rule,omitempty"`
	// IsolatedBy are the policies that isolate the pod, where none of their rules allows the connection.
	IsolatedBy []string `json:"isolatedBy,omitempty"`
	Reason     string   `json:"reason,omitempty"` // in words
}

// Audit is what policies would do with a connection.
type Audit struct {
	Verdict Verdict `json:"verdict"`
	Why
}

// Ending is what the kernel knew of an allowed connection when it forgot it. Of equal ones only the first has it.
type Ending struct {
	Answered bool          `json:"answered"`
	Duration time.Duration `json:"durationNanoseconds"`
	Packets  uint64        `json:"packets,omitempty"` // of both directions, where the kernel counts them
	Bytes    uint64        `json:"bytes,omitempty"`
}

// Connection is one by its addresses, without names.
type Connection struct {
	Protocol            uint8
	Source, Destination netip.AddrPort // also where a packet of it is an answer
	Service             netip.AddrPort // that the source asked, where that is not Destination
}

// ViaService reports whether a connection that a node observed went through a Service. Not every kernel names the Service of a denied
// packet, but a pod's packet to itself reaches the node in no other way.
func (c Connection) ViaService() bool {
	return c.Service.IsValid() || c.Source.Addr() == c.Destination.Addr()
}

// Name is the protocol's.
func (c Connection) Name() string {
	switch c.Protocol {
	case 1:
		return "ICMP"
	case 6:
		return "TCP"
	case 17:
		return "UDP"
	case 58:
		return "ICMPv6"
	case 132:
		return "SCTP"
	}
	return strconv.Itoa(int(c.Protocol))
}

// Sight is what an end of a connection does with it, as far as its addresses say: it drops a packet, or lets the first pass.
type Sight struct {
	At  time.Time
	End End
	Connection
}

// Event is what a kernel reports of a connection: that it began or, with an Ending, that it is over.
type Event struct {
	At time.Time
	Connection
	Ending *Ending
}

// Sort puts the records of several nodes in the order of their times.
func Sort(all []Record) {
	slices.SortStableFunc(all, func(a, b Record) int { return cmp.Or(a.Time.Compare(b.Time), cmp.Compare(a.Node, b.Node)) })
}

// once is what a record has in common with itself in another file.
type once struct {
	time                int64
	node                string
	end                 End
	protocol            string
	source, destination netip.AddrPort
}

// Once yields each record once, and none that only says how many are missing: files that people have kept may overlap.
func Once(all []Record) iter.Seq[Record] {
	return func(yield func(Record) bool) {
		known := map[once]bool{}
		for _, r := range all {
			is := once{
				r.Time.UnixNano(), r.Node, r.End, r.Protocol,
				netip.AddrPortFrom(r.Source.Address, r.Source.Port), netip.AddrPortFrom(r.Destination.Address, r.Destination.Port),
			}
			if r.Lost > 0 || known[is] {
				continue
			}
			known[is] = true
			if !yield(r) {
				return
			}
		}
	}
}
