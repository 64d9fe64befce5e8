package cluster

import (
	"encoding/json"
	"net/netip"
	"slices"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/flow"
)

// WithPeerNamespaces returns known, which holds the Namespaces of s, plus the other namespaces that t refers to. It
// adds none if the user may read all Namespaces, because a namespace that s lacks has then been deleted.
func (t Traffic) WithPeerNamespaces(s Snapshot, known []identity.Namespace) []identity.Namespace {
	if !s.lacks(Namespaces) {
		return known
	}
	all, isKnown := slices.Clone(known), map[string]bool{"": true}
	for _, n := range known {
		isKnown[n.Name] = true
	}
	for _, r := range t.Records {
		for _, p := range []flow.Endpoint{r.Source, r.Destination} {
			if p.Owner != nil && !isKnown[p.Namespace] {
				isKnown[p.Namespace] = true
				all = append(all, identity.Namespace{Name: p.Namespace, Labels: t.NamespaceLabels[p.Namespace]})
			}
		}
	}
	return all
}

// Unchecked names what an evaluation of t must leave out because the user may not read it. The records themselves
// describe the peers, so pods, nodes and the API server's endpoints are not needed.
func (t Traffic) Unchecked(s Snapshot) (texts []string) {
	if s.LacksClusterPolicies() {
		texts = append(texts, "ClusterNetworkPolicies, which can override any verdict")
	}
	if s.lacks(NetworkPolicies) {
		texts = append(texts, "NetworkPolicies in other namespaces, which can deny a connection at its other end")
	}
	if s.lacks(Namespaces) && t.Uses(FromHistory) {
		texts = append(texts, "the current labels of other namespaces (the recorded ones are used)")
	} else if s.lacks(Namespaces) {
		texts = append(texts, "the labels of other namespaces")
	}
	return texts
}

// HasAllPods reports whether the snapshot has the pods of every namespace.
func (s Snapshot) HasAllPods() bool { return !s.lacks(Pods) }

// LacksClusterPolicies reports whether the user may not read the ClusterNetworkPolicies.
func (s Snapshot) LacksClusterPolicies() bool { return s.lacks(ClusterNetworkPolicies("")) }

// LacksMoreThanPolicies reports whether the user may not read a resource other than the two kinds of network policy.
func (s Snapshot) LacksMoreThanPolicies() bool {
	for _, r := range s.unreadResources {
		if r != NetworkPolicies.GroupResource() && r != ClusterNetworkPolicies("").GroupResource() {
			return true
		}
	}
	return false
}

// lacks reports whether the user may not list r cluster-wide. It ignores the API version of r.
func (s Snapshot) lacks(r Resource) bool {
	return slices.Contains(s.unreadResources, r.GroupResource())
}

// HostIPs returns the IPs of the nodes on which the snapshot's pods run, by namespace. It reads the pods' status,
// because a user of one namespace may not read the Nodes.
func (s Snapshot) HostIPs() map[string][]netip.Addr {
	var pods struct {
		Items []struct {
			Metadata struct{ Namespace string }
			Status   struct {
				HostIP  string
				HostIPs []corev1.HostIP
			}
		}
	}
	_ = json.Unmarshal(s.Pods, &pods) // the list was encoded by this package
	all := map[string][]netip.Addr{}
	for _, p := range pods.Items {
		for _, host := range append(p.Status.HostIPs, corev1.HostIP{IP: p.Status.HostIP}) {
			if a, err := netip.ParseAddr(host.IP); err == nil && !slices.Contains(all[p.Metadata.Namespace], a) {
				all[p.Metadata.Namespace] = append(all[p.Metadata.Namespace], a)
			}
		}
	}
	return all
}
