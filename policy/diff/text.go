package diff

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/flow"
)

// NameIndex abbreviates lists of endpoints for display. If a list contains all pods of a workload or namespace, the
// pods are replaced by the name of the workload or namespace.
type NameIndex struct {
	workloads       []workload        // sorted by namespace and name
	countsByGroup   [][]workloadCount // by group ID
	namesByGroup    map[int32][]string
	addrCountByNode map[string]int // number of IPs of each node
	totalNodeAddrs  int            // total number of node IPs
	apiServerAddrs  [2]int         // number of IPs of the API server by family, including those of nodes
	grouping        Grouping
}

// workload is the pods of one controller, named namespace/name. A pod without a controller is its own workload.
type workload struct {
	namespace, name string
	pods            []*Endpoint
}

// workloadCount is the number of a workload's pods in one endpoint group. workload is an index into
// NameIndex.workloads.
type workloadCount struct{ workload, pods int }

// NameIndex returns an index for abbreviating the endpoints of r.
func (r Result) NameIndex() NameIndex {
	n := NameIndex{namesByGroup: map[int32][]string{}, addrCountByNode: map[string]int{}, grouping: r.grouping}
	n.countsByGroup = make([][]workloadCount, len(r.Endpoints)+1) // the backend of CompareBackends has another group
	known := map[string]*workload{}
	for _, e := range r.Endpoints {
		if e.isAPIServer() {
			n.apiServerAddrs[familyIndex(e.Address)]++
		}
		switch e.Type {
		case Pod:
			name := workloadOf(e)
			if known[name] == nil {
				namespace, _, _ := strings.Cut(name, "/")
				known[name] = &workload{namespace: namespace, name: name}
			}
			known[name].pods = append(known[name].pods, e)
		case Node:
			n.addrCountByNode[e.Name]++
			n.totalNodeAddrs++
		}
	}
	for i, name := range slices.Sorted(maps.Keys(known)) {
		n.workloads = append(n.workloads, *known[name])
		podsByGroup := map[int32]int{}
		for _, e := range known[name].pods {
			podsByGroup[e.groupID]++
		}
		for groupID, pods := range podsByGroup {
			n.countsByGroup[groupID] = append(n.countsByGroup[groupID], workloadCount{i, pods})
		}
	}
	return n
}

// workloadOf returns the namespace/name of a pod's workload, or of the pod itself if it has none.
func workloadOf(e *Endpoint) string {
	namespace, name, _ := strings.Cut(e.Name, "/")
	// Extra pods generated from a workload manifest are named "<first pod's name> <suffix>". Drop the suffix.
	name, _, _ = strings.Cut(name, " ")
	return namespace + "/" + cmp.Or(workloadBaseName(flow.InferWorkload(name, e.Labels)), name)
}

// cronJobRunPattern matches the workload name of a Job created by a CronJob, which ends in the scheduled time.
var cronJobRunPattern = regexp.MustCompile(`^(Job/.*)-\d{8,}$`)

// workloadBaseName returns the name part of a "kind/name" workload. For a Job created by a CronJob, it returns the
// CronJob's name.
func workloadBaseName(workload string) string {
	_, name, _ := strings.Cut(cronJobRunPattern.ReplaceAllString(workload, "$1"), "/")
	return name
}

// Abbreviate returns the abbreviated names of a line's subjects and peers.
func (n NameIndex) Abbreviate(l Line) (subjects, others []string) {
	subjects, others = n.groupNames(l.subjects), n.groupNames(l.peers)
	if l.hasOneSubject() && len(others) > 1 {
		// The subject is a single pod, so remove it from the peer list: it has no other replica to connect to.
		others = slices.DeleteFunc(others, func(name string) bool { return name == subjects[0] })
	}
	return subjects, others
}

// groupNames is listGroups with a cache for single groups, which most lines have at one end.
func (n NameIndex) groupNames(groups groupList) []string {
	if len(groups.ids) != 1 {
		return n.listGroups(groups)
	}
	id := groups.ids[0]
	if n.namesByGroup[id] == nil {
		n.namesByGroup[id] = n.listGroups(groups)
	}
	return slices.Clone(n.namesByGroup[id])
}

func (n NameIndex) listGroups(groups groupList) []string {
	var domains []string
	var nodes, networks, apiServerAddrs []*Endpoint
	chosen := podSelection{groups: groups}
	for _, id := range groups.ids {
		switch g := groups.all[id]; g.endpointType {
		case Pod:
			if g.members[0].isBackend {
				return []string{workloadOf(g.members[0])}
			}
			if chosen.countByWorkload == nil {
				chosen.countByWorkload = make([]int, len(n.workloads))
			}
			for _, s := range n.countsByGroup[id] {
				chosen.countByWorkload[s.workload] += s.pods
			}
		case Node:
			nodes = append(nodes, g.members...)
		case Network:
			networks = append(networks, g.members...)
		case APIServer:
			apiServerAddrs = append(apiServerAddrs, g.members...)
		case Domain:
			for _, e := range g.members {
				domains = append(domains, e.Name)
			}
		}
	}
	return slices.Concat(n.nodeNames(nodes), n.apiServerNames(apiServerAddrs), n.podNames(chosen), domains, formatCIDRs(networks))
}

// apiServerNames returns the name of the API server. It adds each IP if endpoints has only some of its family.
func (n NameIndex) apiServerNames(endpoints []*Endpoint) (out []string) {
	missing := n.apiServerAddrs
	for _, e := range endpoints {
		missing[familyIndex(e.Address)]--
	}
	if len(endpoints) > 0 && !slices.ContainsFunc(endpoints, func(e *Endpoint) bool { return missing[familyIndex(e.Address)] > 0 }) {
		return []string{apiServerName}
	}
	for _, e := range endpoints {
		out = append(out, fmt.Sprintf("%s (%s)", apiServerName, e.Address))
	}
	return out
}

// formatCIDRs formats network endpoints as CIDRs with exceptions.
func formatCIDRs(networks []*Endpoint) (out []string) {
	for _, b := range ipBlocks(networks) {
		text := b.CIDR.String()
		for i, e := range b.Except {
			text += []string{" except ", " and "}[min(i, 1)] + e.String()
		}
		out = append(out, text)
	}
	return out
}

// nodeNames returns the names of the nodes with the given IPs. It adds the IP if only some of a node's IPs are included.
func (n NameIndex) nodeNames(addrs []*Endpoint) (out []string) {
	countByNode := map[string]int{}
	for _, e := range addrs {
		countByNode[e.Name]++
	}
	if len(addrs) == n.totalNodeAddrs && len(countByNode) > 1 {
		return []string{"all nodes"}
	}
	for _, e := range addrs {
		if countByNode[e.Name] < n.addrCountByNode[e.Name] {
			out = append(out, fmt.Sprintf("node %s (%s)", e.Name, e.Address))
		} else {
			out = append(out, "node "+e.Name)
		}
	}
	return slices.Compact(sortInPlace(out))
}

// podSelection is a subset of the pods, specified as a set of endpoint groups.
type podSelection struct {
	groups          groupList
	inverted        bool  // select the pods that are not in groups
	countByWorkload []int // number of selected pods per workload; nil if groups has no pods
}

// podNames returns the names of the selected pods, or "all pods" with exceptions if that is shorter.
func (n NameIndex) podNames(s podSelection) []string {
	if s.countByWorkload == nil {
		return nil
	}
	in := n.listPods(s)
	if len(in) == 1 {
		return in
	}
	rest := podSelection{groups: s.groups, inverted: true, countByWorkload: make([]int, len(s.countByWorkload))}
	for i, w := range n.workloads {
		rest.countByWorkload[i] = len(w.pods) - s.countByWorkload[i]
	}
	out := n.listPods(rest)
	switch {
	case len(out) == 0:
		return []string{"all pods"}
	case len(out)+1 < len(in):
		return []string{"all pods (but not " + strings.Join(out, ", ") + ")"}
	case n.grouping == ByServer:
		return withNamespaceExceptions(in, out)
	}
	return in
}

// withNamespaceExceptions replaces a long list of one namespace's pods with the namespace and its exceptions, if that
// is shorter. in and out are results of listPods that complement each other.
func withNamespaceExceptions(in, out []string) (names []string) {
	for len(in) > 0 {
		namespace, _, _ := strings.Cut(in[0], "/")
		isElsewhere := func(name string) bool { return !strings.HasPrefix(name, namespace+"/") }
		end := slices.IndexFunc(in, isElsewhere)
		if end < 0 {
			end = len(in)
		}
		listed := in[:end]
		if in = in[end:]; len(listed) > maxNamedClients {
			if except := slices.DeleteFunc(slices.Clone(out), isElsewhere); len(except)+1 < len(listed) {
				listed = []string{namespace + "/* (but not " + strings.Join(except, ", ") + ")"}
			}
		}
		names = append(names, listed...)
	}
	return names
}

// listPods returns the names of the selected pods, abbreviating complete workloads and namespaces.
func (n NameIndex) listPods(s podSelection) []string {
	var out []string
	for i := 0; i < len(n.workloads); {
		end, whole := i, true
		for end < len(n.workloads) && n.workloads[end].namespace == n.workloads[i].namespace {
			whole = whole && s.countByWorkload[end] == len(n.workloads[end].pods)
			end++
		}
		if whole && end-i > 1 {
			out = append(out, n.workloads[i].namespace+"/*")
			i = end
		}
		for ; i < end; i++ {
			w := n.workloads[i]
			switch s.countByWorkload[i] {
			case 0:
			case len(w.pods):
				out = append(out, w.name)
			default:
				for _, e := range w.pods {
					if s.groups.contains(e) != s.inverted {
						out = append(out, e.Name)
					}
				}
			}
		}
	}
	return out
}

// FormatPorts formats port ranges, or "all ports" with exceptions if that is shorter.
func FormatPorts(ranges []PortRange) string {
	in, others := formatRanges(ranges), formatRanges(complementRanges(ranges))
	switch {
	case len(others) == 0:
		return "all ports"
	case len(others) < len(in):
		return "all ports but " + strings.Join(others, ", ")
	}
	return strings.Join(in, ", ")
}

func formatRanges(ranges []PortRange) []string {
	var out []string
	for _, r := range ranges {
		switch {
		case r.Protocol == 0:
			out = append(out, "ICMP and others")
		case r.First == 0 && r.Last == 65535:
			out = append(out, "all "+r.Protocol.String())
		case r.First == r.Last:
			out = append(out, fmt.Sprintf("%d/%s", r.First, r.Protocol))
		default:
			out = append(out, fmt.Sprintf("%d-%d/%s", r.First, r.Last, r.Protocol))
		}
	}
	return out
}

// complementRanges returns all ports that are not in ranges, which must be sorted.
func complementRanges(ranges []PortRange) []PortRange {
	var out []PortRange
	for _, p := range []identity.Protocol{identity.TCP, identity.UDP, identity.SCTP} {
		next := 0
		for _, r := range ranges {
			if r.Protocol != p {
				continue
			}
			if int(r.First) > next {
				out = append(out, PortRange{p, uint16(next), r.First - 1})
			}
			next = int(r.Last) + 1
		}
		if next <= 65535 {
			out = append(out, PortRange{p, uint16(next), 65535})
		}
	}
	if !slices.ContainsFunc(ranges, func(r PortRange) bool { return r.Protocol == 0 }) {
		out = append(out, PortRange{})
	}
	return out
}
