package manifest

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/matrix"
)

// finish completes the cluster with the namespaces, pods and IPs that the manifests lack, and returns the result with
// its notes. When two versions of the manifests are compared, other holds the other version, so that placeholder IPs
// agree. Otherwise other is an empty reader.
func (r *reader) finish(podCIDRs []netip.Prefix, other *reader) Manifests {
	notes := r.omissions()
	notes.addList("empty input", r.emptyFiles)
	if r.defaultNamespace == "default" && r.usesOtherNamespaces() {
		notes.addCount("objects without metadata.namespace, assigned to namespace default (change with -n)", r.defaultedCount)
	}
	notes = append(notes, r.addPlaceholderPods()...)
	r.sortObjects()
	notes.addList("namespaces without a manifest, assumed to have only their name label", r.addMissingNamespaces())
	notes.addList("audit mode and enforcement periods that are ignored, because policy.tenantAudit is false", r.ignoredAuditAnnotations())
	notes.addList(`labels without a value, evaluated as "" (kubectl apply drops them, so that the selector matches more)`, slices.Sorted(slices.Values(r.nullLabels)))
	now := time.Now()
	r.cluster = r.cluster.SetAside(now)
	r.reportDomainLimit()
	notes.addList("policies in audit mode (not enforced)", policyNames(r.cluster.Audited, now))
	notes.addList("policies that are always enforced because enforce-from or enforce-until is invalid", r.invalidEnforcementWindows)
	notes.addList("enforced because "+identity.ModeKey+" is neither audit nor enforce", r.unknownModes)
	notes.addCount("pods without status.podIP, given placeholder IPs from --pod-cidr (ipBlock results may differ in the cluster)", r.assignPlaceholderIPs(podCIDRs, other))
	notes.addCount("skipped pods that have no IP yet", r.dropPodsWithoutIP())
	notes.addList("invalid objects stored in the cluster", r.toleratedErrors)
	found := Manifests{Sources: r.sources, Refused: r.refused, Omissions: r.omissions()}
	found.NodeFirewalls = slices.SortedFunc(slices.Values(r.firewalls), func(a, b NodeFirewall) int { return strings.Compare(a.Name, b.Name) })
	finished := r.buildEndpoints(&found)
	notes.addCount("skipped terminated pods", finished)
	for _, late := range r.supersededPods {
		notes.add("pod %s is skipped because a newer pod has its IP", late)
	}
	notes.addCount("hostNetwork pods, shown in a matrix only when selected by name", len(found.Hosts))
	selectNoPod, noNamespace := r.unusedPolicies()
	notes.addList("policies whose namespace has no Namespace object or pod in the input", noNamespace)
	notes.addList("policies that select no pod in the input", selectNoPod)
	slices.Sort(r.nonManifests)
	notes.addList("skipped documents without kind or apiVersion", r.nonManifests)
	notes.addCount("ignored identical duplicates of objects", r.duplicateCount)
	notes.addList("rules that have no effect because policyTypes omits their direction", r.ineffectiveRules)
	notes.addList("policies with the same tier and priority but different actions for a pod (the API leaves their order undefined; Kith sorts by name)", r.priorityConflicts())
	r.addMissingAPIServer(other)
	notes = append(notes, APIServerNotes(r.cluster)...)
	notes.addList(misspelledKeysNote, r.misspelledReservedKeys())
	pods, nodes := r.policiesAllowingClusterIPs(podCIDRs)
	notes.addList(podIPBlockNote, pods)
	notes.addList(nodeIPBlockNote, nodes)
	var kinds []string
	for _, kind := range slices.Sorted(maps.Keys(r.ignoredKinds)) {
		kinds = append(kinds, fmt.Sprintf("%s %d", kind, r.ignoredKinds[kind]))
	}
	if len(kinds) > 0 {
		notes.add("ignored kinds that do not affect network policy: %s", strings.Join(kinds, ", "))
	}
	for _, field := range slices.Sorted(maps.Keys(r.unknownFields)) {
		notes.add("%s: ignored unknown field %s", r.unknownFields[field], field)
	}
	found.Services = r.resolveServices(slices.Concat(found.Ends, found.Hosts))
	found.Catalog = r.catalog()
	found.Cluster, found.Notes = r.cluster, notes
	return found
}

func policyNames(all []policy.Policy, now time.Time) (names []string) {
	for _, p := range all {
		name := p.Key().String()
		if window := p.Term.Says(now); window != "" {
			name += " (" + window + ")"
		}
		names = append(names, name)
	}
	return names
}

type noteList []string

func (n *noteList) add(format string, args ...any) {
	*n = append(*n, escapeNewlines(fmt.Sprintf(format, args...)))
}

func (n *noteList) addCount(what string, number int) {
	if number > 0 {
		n.add("%s: %d", what, number)
	}
}

// addList adds a note that lists the first few names, unless there are none.
func (n *noteList) addList(what string, names []string) {
	if len(names) == 0 {
		return
	}
	const maxNames = 5
	text := strings.Join(names[:min(maxNames, len(names))], ", ")
	if len(names) > maxNames {
		text += fmt.Sprintf(" and %d others", len(names)-maxNames)
	}
	n.add("%s: %s", what, text)
}

func (r *reader) sortObjects() {
	slices.SortFunc(r.pods, func(a, b parsedPod) int { return strings.Compare(a.Key().String(), b.Key().String()) })
	slices.SortFunc(r.cluster.Namespaces, func(a, b identity.Namespace) int { return strings.Compare(a.Name, b.Name) })
	slices.SortFunc(r.cluster.Nodes, func(a, b policy.Node) int { return strings.Compare(a.Name, b.Name) })
	slices.SortFunc(r.cluster.Policies, func(a, b policy.Policy) int { return strings.Compare(a.Key().String(), b.Key().String()) })
}

// usesOtherNamespaces reports whether any pod, workload or policy is outside the default namespace.
func (r *reader) usesOtherNamespaces() bool {
	return slices.ContainsFunc(r.pods, func(p parsedPod) bool { return p.Namespace != r.defaultNamespace }) ||
		slices.ContainsFunc(r.workloads, func(w workload) bool { return w.template.Namespace != r.defaultNamespace }) ||
		slices.ContainsFunc(r.cluster.Policies, func(p policy.Policy) bool { return p.Namespace != "" && p.Namespace != r.defaultNamespace })
}

// addMissingNamespaces adds the namespaces that pods refer to but that have no manifest, and returns their names. They
// have no labels of their own.
func (r *reader) addMissingNamespaces() []string {
	known := map[string]bool{}
	for _, ns := range r.cluster.Namespaces {
		known[ns.Name] = true
	}
	var added []string
	for _, p := range r.pods {
		if !known[p.Namespace] {
			known[p.Namespace] = true
			added = append(added, p.Namespace)
			r.cluster.Namespaces = append(r.cluster.Namespaces, identity.Namespace{Name: p.Namespace})
		}
	}
	return added
}

// buildEndpoints adds the pods to r.cluster, and appends an endpoint for each to to.Ends or, for a hostNetwork pod, to
// to.Hosts. It skips terminated pods and returns their number.
func (r *reader) buildEndpoints(to *Manifests) (finished int) {
	nodes := map[string]policy.Node{}
	for _, n := range r.cluster.Nodes {
		nodes[n.Name] = n
	}
	owner := r.ipOwners()
	for _, p := range r.pods {
		p.Addresses = slices.DeleteFunc(slices.Clone(p.Addresses), func(a netip.Addr) bool { return owner[a].Key() != p.Key() })
		end := matrix.End{Name: p.Key().String(), Namespace: p.Namespace, Labels: p.Labels, Addresses: p.Addresses, Twin: p.replicaIPs}
		switch {
		case p.finished:
			finished++
		case p.hostNetwork:
			if end.Addresses = p.hostIPs; len(end.Addresses) == 0 {
				end.Addresses = nodes[p.node].KnownBy(policy.Deny)
			}
			to.Hosts = append(to.Hosts, end)
		case len(p.Addresses) == 0:
			r.supersededPods = append(r.supersededPods, end.Name)
		default:
			r.cluster.Pods = append(r.cluster.Pods, p.Pod)
			if len(p.replicaIPs) > 0 {
				r.cluster.Pods = append(r.cluster.Pods, p.secondReplica())
			}
			to.Ends = append(to.Ends, end)
		}
	}
	return finished
}

// ipOwners maps each IP to its pod. If several pods have the same IP, the newest one owns it.
func (r *reader) ipOwners() map[netip.Addr]identity.Pod {
	owner := map[netip.Addr]identity.Pod{}
	for _, p := range r.pods {
		for _, a := range p.Addresses {
			if known, taken := owner[a]; !taken || p.Newer(known) {
				owner[a] = p.Pod
			}
		}
	}
	return owner
}

// unusedPolicies returns the policies that select no pod and, separately, those whose namespace is not in the input.
func (r *reader) unusedPolicies() (selectNoPod, noNamespace []string) {
	namespaces := map[string]identity.Namespace{}
	for _, ns := range r.cluster.Namespaces {
		namespaces[ns.Name] = ns
	}
	kinds := map[identity.Key]*identity.Identity{}
	for _, p := range r.cluster.Pods {
		id := identity.New(namespaces[p.Namespace], p)
		kinds[id.Key()] = id
	}
	all := slices.Collect(maps.Values(kinds))
	for _, p := range r.cluster.Policies {
		_, known := namespaces[p.Namespace]
		switch {
		case p.Namespace != "" && !known:
			noNamespace = append(noNamespace, p.Key().String())
		case !slices.ContainsFunc(all, func(id *identity.Identity) bool { return p.Selects(id.Namespace(), id.NamespaceLabels(), id.Labels()) }):
			selectNoPod = append(selectNoPod, p.Key().String())
		}
	}
	return selectNoPod, noNamespace
}
