package identity

import (
	"net/netip"
	"slices"
)

// KnownPod returns the UID, labels and ports of a pod, without its IPs, and whether the table has the pod.
func (t *Table) KnownPod(k PodKey) (Pod, bool) {
	r := t.pods[k]
	if r == nil {
		return Pod{}, false
	}
	return Pod{
		Namespace: k.Namespace, Name: k.Name, UID: r.uid,
		Labels: r.entry.id.labels.Map(), Ports: slices.Clone(r.entry.id.ports),
	}, true
}

// PodWithIP returns the pod that owns an IP, with only that IP in Addresses. It returns false if the IP has no
// identity.
func (t *Table) PodWithIP(a netip.Addr) (Pod, bool) {
	k := t.localAllocations[a].Pod
	if _, isLocal := t.localAllocations[a]; !isLocal {
		owner := t.owner(a)
		if owner == nil {
			return Pod{}, false
		}
		k = owner.key()
	}
	p, known := t.KnownPod(k)
	p.Addresses = []netip.Addr{a}
	return p, known && t.Lookup(a) != nil
}

// NodeOfIP returns the node of the pod that has an IP according to statuses and announcements, and whether there is
// such a pod.
func (t *Table) NodeOfIP(a netip.Addr) (string, bool) {
	owner := t.owner(a)
	if owner == nil {
		return "", false
	}
	return owner.node.Value(), true
}

// SameLabels reports whether the table has p with the same UID, labels and named ports.
func (t *Table) SameLabels(p Pod) bool {
	r := t.pods[p.Key()]
	return r != nil && r.uid == p.UID && slices.Equal(r.entry.id.labels, MakeLabels(p.Labels)) &&
		slices.Equal(r.entry.id.ports, canonicalPorts(p.Ports))
}

// Preview returns the identity that p would have if it were added to the table, or nil if its namespace is unknown.
func (t *Table) Preview(p Pod) *Identity {
	s := t.namespaces[p.Namespace]
	if s == nil || !s.known {
		return nil
	}
	return newIdentity(p.Namespace, s.labels, MakeLabels(p.Labels), canonicalPorts(p.Ports))
}

// SameNamespace reports whether PutNamespace(n) would leave every pod's identity unchanged, because the namespace
// already has n's labels or has no pods.
func (t *Table) SameNamespace(n Namespace) bool {
	s := t.namespaces[n.Name]
	return s == nil || s.known && slices.Equal(s.labels, n.LabelSet()) || len(s.entries) == 0
}

// KnownNamespace returns the name and labels of a namespace, and whether the table has it.
func (t *Table) KnownNamespace(name string) (Namespace, bool) {
	s := t.namespaces[name]
	if s == nil || !s.known {
		return Namespace{}, false
	}
	return Namespace{Name: name, Labels: s.labels.Map()}, true
}
