// Package why follows one connection through the cluster, and says what stops it.
//
// Input: a World, that is what the API server knows as values; two Targets and a Port, as a person names them; and what the agents
// of the nodes on the way answered. Output: first a Journey, with the questions that it has for agents, then a Result: a Station
// for each place that the connection comes to, with a verdict and its reasons. Invariants: what the policies say of each end is
// what policy.Decide says; of several pods or backends the first that the policies stop is shown, if there is one; a station
// passes only if an agent verified it on the node, and is Unclear with the reason otherwise.
//
// Out of scope: asking the API server, agents and name servers, and how a Result is shown (cmd/kith).
package why

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// World is what a connection can meet.
type World struct {
	Cluster  policy.Cluster
	Pods     []Pod
	Services []Service
	// ServiceCIDRs are the ranges of Services' own addresses, as far as they are known.
	ServiceCIDRs []netip.Prefix
	// Unfit is what the API server has against nodes, by their names: that one does not answer, or has too little of something.
	Unfit map[string]string
	// Refused is what the agents refuse of policies. Cluster has these as they are enforced.
	Refused map[policy.Name]string
	// Gaps is what the user may not read.
	Gaps Gaps
}

// Pod is a pod as far as policies do not look at it.
type Pod struct {
	identity.PodKey
	Labels map[string]string
	// Owner is who made the pod, such as ReplicaSet web-5d9.
	OwnerKind, OwnerName string
	Node                 string
	HostNetwork          bool
	Addresses            []netip.Addr
	// Trouble says why the pod cannot be reached at all; empty: it runs.
	Trouble string
	Ready   bool
	// Unready says which of its containers does not run, and why; empty: all do, or nobody knows.
	Unready string
	// Ports are all that it declares, also those without a name.
	Ports     []identity.NamedPort
	HostPorts []HostPort
	hidden    bool // a placeholder for pods that the user may not read
}

// HostPort is a port of a pod's node that is forwarded to the pod.
type HostPort struct {
	// Address is the hostIP; the zero value stands for all addresses of the node.
	Address        netip.Addr
	Protocol       identity.Protocol
	Number, Target uint16
}

// Service is a Service with what is behind it.
type Service struct {
	identity.PodKey
	Selector map[string]string
	// Addresses are the cluster's own, Outer those for others: external IPs and a load balancer's.
	Addresses, Outer []netip.Addr
	Headless         bool
	// External is the domain name that an ExternalName stands for.
	External string
	// NearOnly and OuterNearOnly say that a node leads only to its own pods, for what comes from inside and outside.
	NearOnly, OuterNearOnly bool
	Ports                   []ServicePort
	Backends                []Backend
}

// ServicePort is a port of a Service. Target is a pod's port, its number or name; Node is that of every node, or 0.
type ServicePort struct {
	Name     string
	Protocol identity.Protocol
	Number   uint16
	Target   string
	Node     uint16
}

func (p ServicePort) String() string {
	if p.Name == "" {
		return fmt.Sprintf("%d/%s", p.Number, p.Protocol)
	}
	return fmt.Sprintf("%d/%s (%s)", p.Number, p.Protocol, p.Name)
}

// Backend is an address and port to which a Service's port of a name leads.
type Backend struct {
	Port    string
	Address netip.Addr
	Number  uint16
	Node    string
	Ready   bool
}

// Question is a connection that somebody asks about.
type Question struct {
	From, To Target
	Port     Port
}

// ErrNobody is why there is nothing to say: a name that nobody has.
var ErrNobody = errors.New("not found")

// place is one address that a target stands for, and the pod and node that have it, if they are in the cluster.
type place struct {
	pod     *Pod
	address netip.Addr
	node    string
	free    string // what the address is for, a pod or a Service, and none is known to have it
}

func (p place) String() string {
	switch {
	case p.free != "":
		return fmt.Sprintf("%s, which belongs to no %s", p.address, p.free)
	case p.hidden():
		return p.pod.String()
	case p.pod != nil:
		return fmt.Sprintf("%s (%s)", p.pod, p.address)
	case p.node != "":
		return fmt.Sprintf("node %s (%s)", p.node, p.address)
	}
	return p.address.String()
}

// placesOf are the addresses of pods that run. Trouble is that of the others, if none does.
func placesOf(pods []Pod) (all []place, trouble string) {
	for i := range pods {
		p := &pods[i]
		if p.Trouble != "" {
			trouble = fmt.Sprintf("%s %s", p, p.Trouble)
			continue
		}
		for _, a := range p.Addresses {
			all = append(all, place{pod: p, address: a, node: p.Node})
		}
	}
	if len(all) > 0 {
		return all, ""
	}
	return nil, trouble
}

// at is who has an address: a pod that runs, a node, or somebody outside of the cluster. A pod on its node's network has its
// node's.
func (w World) at(a netip.Addr) place {
	for i, p := range w.Pods {
		if p.Trouble == "" && !p.HostNetwork && slices.Contains(p.Addresses, a) {
			return place{pod: &w.Pods[i], address: a, node: p.Node}
		}
	}
	for _, n := range w.Cluster.Nodes {
		own := slices.Contains(n.All(), a)
		if own || slices.ContainsFunc(n.PodCIDRs, func(c netip.Prefix) bool { return c.Contains(a) }) {
			p := place{address: a, node: n.Name}
			if !own {
				p.free = "pod"
			}
			return p
		}
	}
	if slices.ContainsFunc(w.ServiceCIDRs, func(c netip.Prefix) bool { return c.Contains(a) }) {
		return place{address: a, free: "Service"}
	}
	return place{address: a}
}

// places are where a target is, which is no Service.
func (w World) places(t Target) (all []place, trouble string, err error) {
	switch {
	case t.Address.IsValid():
		return []place{w.at(t.Address)}, "", nil
	case len(t.Resolved) > 0:
		for _, a := range t.Resolved {
			all = append(all, w.at(a))
		}
		return all, "", nil
	case t.Kind == kindService:
		s, err := w.service(t)
		if err != nil {
			return nil, "", err
		}
		all, trouble = placesOf(w.behind(s))
		if len(all) == 0 && trouble == "" {
			trouble = fmt.Sprintf("Service %s selects no pods", s)
		}
		return all, trouble, nil
	case t.Kind == kindNode:
		for _, n := range w.Cluster.Nodes {
			if n.Name == t.Name {
				for _, a := range n.KnownBy(policy.Deny) {
					all = append(all, place{address: a, node: n.Name})
				}
				return all, "", nil
			}
		}
		return nil, "", fmt.Errorf("node %s: %w", t.Name, ErrNobody)
	}
	var pods []Pod
	for _, p := range w.Pods {
		if p.Namespace == t.Namespace && t.means(p) {
			pods = append(pods, p)
		}
	}
	if len(pods) == 0 {
		return nil, "", w.nobody(t)
	}
	all, trouble = placesOf(pods)
	return all, trouble, nil
}

// nobody says that a target names no pod, and whose names are near.
func (w World) nobody(t Target) error {
	var near []string
	for _, p := range w.Pods {
		if p.Namespace == t.Namespace && strings.HasPrefix(p.Name, t.Name) || p.Name == t.Name {
			near = append(near, p.String())
		}
	}
	slices.Sort(near)
	switch what := fmt.Sprintf("pod %s/%s", t.Namespace, t.Name); {
	case t.Kind != "" && t.Kind != kindPod:
		for _, p := range w.Pods {
			if t.means(p) {
				return fmt.Errorf("a pod of %s %s/%s: %w: is it in namespace %s?", t.Kind, t.Namespace, t.Name, ErrNobody, p.Namespace)
			}
		}
		return fmt.Errorf("a pod of %s %s/%s: %w", t.Kind, t.Namespace, t.Name, ErrNobody)
	case len(near) > 0:
		return fmt.Errorf("%s: %w: did you mean %s?", what, ErrNobody, strings.Join(near[:min(3, len(near))], " or "))
	default:
		return fmt.Errorf("%s: %w", what, ErrNobody)
	}
}

// nodeAddress is a node's own address of a family, under which it asks others.
func (w World) nodeAddress(node string, like netip.Addr) netip.Addr {
	for _, n := range w.Cluster.Nodes {
		for _, a := range n.KnownBy(policy.Deny) {
			if n.Name == node && a.Is4() == like.Is4() {
				return a
			}
		}
	}
	return like
}
