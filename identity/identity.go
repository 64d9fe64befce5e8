// Package identity maps pods and their IPs to identities. An identity is everything that a policy can match about a
// pod: its namespace, the namespace's labels, its own labels and its named ports. The pod's name, IPs and node are not
// part of it.
//
// A Table takes pod and namespace events, and returns the identity of each IP and what has changed. The API server
// reports a pod's IP a second or more after the pod can send, so until then the Table uses an Announcement from the
// pod's node. An Announcement also takes the IP from its previous pod, whose deletion may not have arrived.
//
// Invariants:
//   - The result does not depend on the order of events, unless an Announcement and a status name the same IP.
//   - An identity has the same number on all nodes that know the same set of identities (see numberAllocator).
//   - An IP belongs to one pod at a time.
//   - A pod whose namespace is unknown has no identity.
//
// Out of scope: policies, and deciding which pods have IPs. The caller passes host-network and terminated pods without
// IPs.
package identity

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Protocol is an IP protocol number.
type Protocol uint8

// The protocols that Kubernetes allows for a port.
const (
	TCP  Protocol = 6
	UDP  Protocol = 17
	SCTP Protocol = 132
)

// String returns the protocol's name as Kubernetes spells it.
func (p Protocol) String() string {
	switch p {
	case TCP:
		return "TCP"
	case UDP:
		return "UDP"
	case SCTP:
		return "SCTP"
	}
	return strconv.Itoa(int(p))
}

// NamedPort is a container port that has a name.
type NamedPort struct {
	Name     string
	Protocol Protocol
	Number   uint16
}

// PodKey identifies a pod by namespace and name.
type PodKey struct{ Namespace, Name string }

// String returns namespace/name.
func (k PodKey) String() string { return k.Namespace + "/" + k.Name }

// Pod holds the fields of a Kubernetes Pod that a Table needs.
type Pod struct {
	Namespace, Name string
	UID             string
	Created         time.Time
	Labels          map[string]string
	Ports           []NamedPort
	Addresses       []netip.Addr
	// Node is the name of the pod's node. IPs that this node announces (see Announcement) are used in addition to
	// Addresses. Node is empty if the pod cannot have a pod IP.
	Node string
	// PendingLabels holds newer labels that are not confirmed yet, if any. A ruleset allows only what both label sets
	// allow.
	PendingLabels *Labels
}

// Key returns the pod's namespace and name.
func (p Pod) Key() PodKey { return PodKey{p.Namespace, p.Name} }

// IsNewerThan reports whether p was created after q. If two pods list the same IP, the newer pod owns it: the IP was
// reallocated, and the event for the older pod's deletion has not arrived yet.
func (p Pod) IsNewerThan(q Pod) bool {
	return podOrderKey{p.Created.UnixNano(), p.UID, p.Key()}.newerThan(podOrderKey{q.Created.UnixNano(), q.UID, q.Key()})
}

// Namespace holds the fields of a Kubernetes Namespace that Kith needs.
type Namespace struct {
	Name        string
	Labels      map[string]string
	Mode        string // value of the ModeKey annotation; not part of any identity
	Terminating bool   // the namespace is terminating; not part of any identity
	// PendingLabels is like Pod.PendingLabels. It holds the LabelSet of the newer Namespace.
	PendingLabels *Labels
}

// ModeKey is the annotation that selects audit or enforce mode for a policy. On a Namespace, it applies to all
// NetworkPolicies in it.
const ModeKey = "kith.network/mode"

// maxModeBytes limits how much of the mode annotation is kept. An annotation can be 256 KiB long, and an invalid mode
// is quoted in status reports and logs.
const maxModeBytes = 32

// ModeOf returns the value of the ModeKey annotation, truncated to 32 bytes, and whether the annotation exists.
func ModeOf(annotations map[string]string) (mode string, found bool) {
	mode, found = annotations[ModeKey]
	return strings.Clone(mode[:min(len(mode), maxModeBytes)]), found
}

// NameLabel is the label that the API server sets on every namespace to the namespace's name.
const NameLabel = "kubernetes.io/metadata.name"

// LabelSet returns the namespace's labels for policy matching. NameLabel is always set to its name.
func (n Namespace) LabelSet() Labels {
	m := make(map[string]string, len(n.Labels)+1)
	maps.Copy(m, n.Labels)
	m[NameLabel] = n.Name
	return MakeLabels(m)
}

// Key is the SHA-256 hash of an identity's canonical encoding. Equal identities have equal keys on every node.
type Key [sha256.Size]byte

// compare compares two keys bytewise, and returns -1, 0 or 1.
func (k Key) compare(o Key) int { return bytes.Compare(k[:], o[:]) }

// String returns the first six bytes of the key in hex.
func (k Key) String() string { return fmt.Sprintf("%x", k[:6]) }

// Identity is the set of pod attributes that policies can match. It is immutable.
type Identity struct {
	namespace       string
	namespaceLabels Labels
	labels          Labels
	ports           []NamedPort
	key             Key
	newest          *Identity // nil unless labels are pending
}

// New returns the identity of pod p in namespace ns.
func New(ns Namespace, p Pod) *Identity {
	return newIdentity(ns.Name, ns.LabelSet(), MakeLabels(p.Labels), canonicalPorts(p.Ports))
}

func newIdentity(namespace string, nsLabels, labels Labels, ports []NamedPort) *Identity {
	i := &Identity{namespace: namespace, namespaceLabels: nsLabels, labels: labels, ports: ports}
	i.key = i.computeKey()
	return i
}

// Namespace returns the name of the pod's namespace.
func (i *Identity) Namespace() string { return i.namespace }

// NamespaceLabels returns the labels of the pod's namespace.
func (i *Identity) NamespaceLabels() Labels { return i.namespaceLabels }

// Labels returns the pod's labels.
func (i *Identity) Labels() Labels { return i.labels }

// Key returns the hash that uniquely identifies i.
func (i *Identity) Key() Key { return i.key }

// NamedPorts returns the pod's named ports, sorted. The caller must not modify them.
func (i *Identity) NamedPorts() []NamedPort { return i.ports }

// PortNumbers returns, sorted, the numbers that a named port resolves to in this pod. There can be several if
// containers share a port name.
func (i *Identity) PortNumbers(p Protocol, name string) []uint16 {
	return PortNumbers(i.ports, p, name)
}

// PortNumbers returns, sorted, the numbers of the ports with the given protocol and name.
func PortNumbers(ports []NamedPort, p Protocol, name string) []uint16 {
	var n []uint16
	for _, port := range ports {
		if port.Name == name && port.Protocol == p {
			n = append(n, port.Number)
		}
	}
	slices.Sort(n)
	return slices.Compact(n)
}

// String returns the identity in human-readable form: namespace{labels}.
func (i *Identity) String() string { return i.namespace + "{" + i.labels.String() + "}" }

// computeKey hashes the identity. Each string has a length prefix, so that different identities never have the same
// encoding.
func (i *Identity) computeKey() Key {
	b := appendString(make([]byte, 0, 512), i.namespace)
	b = i.namespaceLabels.appendEncoding(b)
	b = i.labels.appendEncoding(b)
	for _, p := range i.ports {
		b = appendString(b, p.Name)
		b = append(b, byte(p.Protocol), byte(p.Number>>8), byte(p.Number))
	}
	return sha256.Sum256(b)
}

func appendString(b []byte, s string) []byte {
	b = binary.BigEndian.AppendUint32(b, uint32(len(s)))
	return append(b, s...)
}

// canonicalPorts returns the named ports, sorted and deduplicated. It drops unnamed ports, which policies cannot refer
// to.
func canonicalPorts(ports []NamedPort) []NamedPort {
	out := make([]NamedPort, 0, len(ports))
	for _, p := range ports {
		if p.Name != "" {
			out = append(out, p)
		}
	}
	slices.SortFunc(out, comparePorts)
	return slices.Compact(out)
}

func comparePorts(a, b NamedPort) int {
	return cmp.Or(strings.Compare(a.Name, b.Name), cmp.Compare(a.Protocol, b.Protocol), cmp.Compare(a.Number, b.Number))
}

// podOrderKey determines which of two pods is newer: by creation time, then UID, then name.
type podOrderKey struct {
	created int64
	uid     string
	key     PodKey
}

func (a podOrderKey) newerThan(b podOrderKey) bool {
	if a.created != b.created {
		return a.created > b.created
	}
	if a.uid != b.uid {
		return a.uid > b.uid
	}
	return a.key.String() > b.key.String()
}
