package manifest

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/egress"
	"github.com/kithnet/kith/policy/matrix"
)

// objectSet holds the decoded objects of one version of the manifests. Its methods complete and query the model of the
// cluster, and do not read YAML.
type objectSet struct {
	cluster    policy.Cluster
	pods       []parsedPod
	workloads  []workload
	services   []serviceManifest
	firewalls  []NodeFirewall
	gateways   []egress.EgressGateway
	autoscaled map[string]bool // set of the workloads, by objectKey, that an autoscaler may scale above one pod

	sources                map[policy.Name][]byte       // see Manifests.Sources
	invalidPolicies        map[policy.Name]string       // see Manifests.InvalidPolicies
	limitedPolicyLocations map[policy.Name]sourceObject // of the policies that are large or have domain names
	maxElements            int                          // policy.maxElements in the agents' ConfigMap; 0 if it is not set
}

func newObjectSet() *objectSet {
	return &objectSet{
		autoscaled: map[string]bool{}, sources: map[policy.Name][]byte{}, invalidPolicies: map[policy.Name]string{},
		limitedPolicyLocations: map[policy.Name]sourceObject{},
	}
}

func (o *objectSet) sortObjects() {
	slices.SortFunc(o.pods, func(a, b parsedPod) int { return strings.Compare(a.Key().String(), b.Key().String()) })
	slices.SortFunc(o.cluster.Namespaces, func(a, b identity.Namespace) int { return strings.Compare(a.Name, b.Name) })
	slices.SortFunc(o.cluster.Nodes, func(a, b policy.Node) int { return strings.Compare(a.Name, b.Name) })
	slices.SortFunc(o.cluster.Policies, func(a, b policy.Policy) int { return strings.Compare(a.Key().String(), b.Key().String()) })
}

// usesOtherNamespaces reports whether any pod, workload or policy is outside the given namespace.
func (o *objectSet) usesOtherNamespaces(namespace string) bool {
	return slices.ContainsFunc(o.pods, func(p parsedPod) bool { return p.Namespace != namespace }) ||
		slices.ContainsFunc(o.workloads, func(w workload) bool { return w.template.Namespace != namespace }) ||
		slices.ContainsFunc(o.cluster.Policies, func(p policy.Policy) bool { return p.Namespace != "" && p.Namespace != namespace })
}

// addMissingNamespaces adds the namespaces that pods refer to but that have no manifest, and returns their names. They
// have no labels of their own.
func (o *objectSet) addMissingNamespaces() []string {
	known := map[string]bool{}
	for _, ns := range o.cluster.Namespaces {
		known[ns.Name] = true
	}
	var added []string
	for _, p := range o.pods {
		if !known[p.Namespace] {
			known[p.Namespace] = true
			added = append(added, p.Namespace)
			o.cluster.Namespaces = append(o.cluster.Namespaces, identity.Namespace{Name: p.Namespace})
		}
	}
	return added
}

// buildEndpoints adds the pods to o.cluster, and appends an endpoint for each to to.Endpoints or, for a hostNetwork
// pod, to to.HostNetworkEndpoints. It skips and counts terminated pods. It also skips and names the pods whose IPs
// belong to a newer pod.
func (o *objectSet) buildEndpoints(to *Manifests) (finished int, superseded []string) {
	nodes := map[string]policy.Node{}
	for _, n := range o.cluster.Nodes {
		nodes[n.Name] = n
	}
	owner := o.ipOwners()
	for _, p := range o.pods {
		p.Addresses = slices.DeleteFunc(slices.Clone(p.Addresses), func(a netip.Addr) bool { return owner[a].Key() != p.Key() })
		end := matrix.Endpoint{Name: p.Key().String(), Namespace: p.Namespace, Labels: p.Labels, Addresses: p.Addresses, ReplicaAddresses: p.replicaIPs}
		switch {
		case p.finished:
			finished++
		case p.hostNetwork:
			if end.Addresses = p.hostIPs; len(end.Addresses) == 0 {
				end.Addresses = nodes[p.node].IPsForAction(policy.Deny)
			}
			to.HostNetworkEndpoints = append(to.HostNetworkEndpoints, end)
		case len(p.Addresses) == 0:
			superseded = append(superseded, end.Name)
		default:
			o.cluster.Pods = append(o.cluster.Pods, p.Pod)
			if len(p.replicaIPs) > 0 {
				o.cluster.Pods = append(o.cluster.Pods, p.secondReplica())
			}
			to.Endpoints = append(to.Endpoints, end)
		}
	}
	return finished, superseded
}

// ipOwners maps each IP to its pod. If several pods have the same IP, the newest one owns it.
func (o *objectSet) ipOwners() map[netip.Addr]identity.Pod {
	owner := map[netip.Addr]identity.Pod{}
	for _, p := range o.pods {
		for _, a := range p.Addresses {
			if known, taken := owner[a]; !taken || p.IsNewerThan(known) {
				owner[a] = p.Pod
			}
		}
	}
	return owner
}

// dropPodsWithoutIP removes the pods that were read from an API server and still have no IP, and returns their number.
func (o *objectSet) dropPodsWithoutIP() int {
	all := len(o.pods)
	o.pods = slices.DeleteFunc(o.pods, func(p parsedPod) bool {
		return p.fromAPIServer && len(p.Addresses) == 0 && !p.hostNetwork && !p.finished
	})
	return all - len(o.pods)
}
