package suggest

import (
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/podlabels"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// scenario is a cluster and its flow records, parsed from lines of text. A workload line has the namespace, kind/name,
// number of replicas, labels and named ports:
//
//	shop Deployment/web 2 app=web http=8080
//
// A connection line has the source, destination and number of connections. Either side may be a workload, an IP or a
// node, and the port may end in /UDP:
//
//	shop/web > shop/api:8080 40
//
// A connection line may end in "odd" (anomalous: suggested policies must not allow it) or "open" (the connection has
// not ended).
type scenario struct {
	policy.Cluster
	podsByWorkload   map[string][]identity.Pod // pods by namespace/workload
	records          []flow.Record
	anomalousRecords []flow.Record
	now              time.Time
}

func newScenario(t *testing.T, text string) *scenario {
	t.Helper()
	s := &scenario{podsByWorkload: map[string][]identity.Pod{}, now: time.Date(2026, 3, 4, 5, 0, 0, 0, time.UTC)}
	for n := range 3 {
		s.Nodes = append(s.Nodes, policy.Node{
			Name: fmt.Sprintf("node-%d", n+1), Addresses: kithtest.Addrs(fmt.Sprintf("192.168.0.%d", n+1)),
			PodCIDRs: kithtest.Prefixes(fmt.Sprintf("10.244.%d.0/24", n)), MeshIPs: kithtest.Addrs(fmt.Sprintf("10.244.%d.1", n)),
		})
	}
	for line := range strings.Lines(text) {
		if line, _, _ = strings.Cut(line, "#"); strings.TrimSpace(line) == "" {
			continue
		}
		if words := strings.Fields(line); words[1] == ">" {
			s.addConnections(t, words)
		} else {
			s.addWorkload(t, words)
		}
	}
	return s
}

func (s *scenario) addWorkload(t *testing.T, words []string) {
	t.Helper()
	namespace, replicas := words[0], mustAtoi(t, words[2])
	kind, name, _ := strings.Cut(words[1], "/")
	if !slices.ContainsFunc(s.Namespaces, func(n identity.Namespace) bool { return n.Name == namespace }) {
		s.Namespaces = append(s.Namespaces, identity.Namespace{Name: namespace})
	}
	for i := range replicas {
		p := identity.Pod{Namespace: namespace, Name: fmt.Sprintf("%s-%d", name, i), Labels: map[string]string{}, UID: fmt.Sprint(len(s.Pods))}
		for _, word := range words[3:] {
			key, value, _ := strings.Cut(word, "=")
			if port, err := strconv.ParseUint(value, 10, 16); err == nil && port != 0 {
				p.Ports = append(p.Ports, identity.NamedPort{Name: key, Protocol: identity.TCP, Number: uint16(port)})
			} else {
				p.Labels[key] = value
			}
		}
		switch kind {
		case "Deployment":
			p.Name, p.Labels["pod-template-hash"] = fmt.Sprintf("%s-5d9f7c-x%d", name, i), "5d9f7c"
		case "StatefulSet":
			p.Labels["statefulset.kubernetes.io/pod-name"], p.Labels["controller-revision-hash"] = p.Name, name+"-77f"
		case "DaemonSet":
			p.Name, p.Labels["controller-revision-hash"] = fmt.Sprintf("%s-x%d", name, i), "77f"
		case "Job":
			p.Labels[podlabels.JobName], p.Labels["batch.kubernetes.io/controller-uid"] = name, "u1"
		case "CronJob":
			job := fmt.Sprintf("%s-2839123%d", name, i)
			p.Name = job + "-abcde"
			p.Labels[podlabels.JobName] = job
			p.Labels["batch.kubernetes.io/controller-uid"] = fmt.Sprint("u", i)
		}
		p.Addresses = kithtest.Addrs(fmt.Sprintf("10.244.%d.%d", len(s.Pods)%3, 2+len(s.Pods)/3))
		s.Pods = append(s.Pods, p)
		s.podsByWorkload[namespace+"/"+name] = append(s.podsByWorkload[namespace+"/"+name], p)
	}
}

func (s *scenario) addConnections(t *testing.T, words []string) {
	t.Helper()
	colon := strings.LastIndexByte(words[2], ':')
	text, protocol, found := strings.Cut(words[2][colon+1:], "/")
	if !found {
		protocol = "TCP"
	}
	port, count := mustAtoi(t, text), mustAtoi(t, words[3])
	from, to := s.resolveEndpoints(t, words[0]), s.resolveEndpoints(t, words[2][:colon])
	// Spread the connections over the replicas.
	recordCount := min(max(len(from), len(to)), count)
	if words[0] == words[2][:colon] {
		to = append(to[1:], to[0]) // within one workload, connect each replica to the next
	}
	for i := range recordCount {
		r := flow.Record{
			Time: s.now, Verdict: flow.Allowed, Protocol: protocol, Source: from[i%len(from)], Destination: to[i%len(to)],
			Count: uint64(count / recordCount), FinalStats: &flow.FinalStats{Answered: true, Duration: time.Second},
		}
		r.Source.Port, r.Destination.Port = 40000, uint16(port)
		if len(words) > 4 && words[4] == "open" {
			r.FinalStats, r.Time = nil, s.now.Add(-time.Hour)
		}
		var both []flow.Record
		if r.Source.Owner != nil && r.Source.Pod != "" {
			r.Direction, r.Node = flow.Egress, r.Source.Node
			both = append(both, r)
		}
		if r.Destination.Owner != nil && r.Destination.Pod != "" {
			r.Direction, r.Node = flow.Ingress, r.Destination.Node
			both = append(both, r)
		}
		s.records = append(s.records, both...)
		if len(words) > 4 && words[4] == "odd" {
			s.anomalousRecords = append(s.anomalousRecords, both...)
		}
	}
}

// resolveEndpoints returns the flow endpoints for a workload's pods, a node or an IP.
func (s *scenario) resolveEndpoints(t *testing.T, text string) (all []flow.Endpoint) {
	t.Helper()
	for _, p := range s.podsByWorkload[text] {
		who := &flow.Owner{Namespace: p.Namespace, Pod: p.Name, Labels: p.Labels, Workload: flow.InferWorkload(p.Name, p.Labels), Node: s.nodeOf(p.Addresses[0])}
		all = append(all, flow.Endpoint{Address: p.Addresses[0], Owner: who})
	}
	for _, n := range s.Nodes {
		if n.Name == text {
			all = append(all, flow.Endpoint{Address: n.Addresses[0], Owner: &flow.Owner{Node: n.Name}})
		}
	}
	if len(all) == 0 {
		all = append(all, flow.Endpoint{Address: netip.MustParseAddr(text)})
	}
	return all
}

func (s *scenario) nodeOf(a netip.Addr) string {
	for _, n := range s.Nodes {
		if n.PodCIDRs[0].Contains(a) {
			return n.Name
		}
	}
	return ""
}

func mustAtoi(t *testing.T, text string) int {
	t.Helper()
	n, err := strconv.Atoi(text)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// suggest runs Suggest for both directions of the targets.
func (s *scenario) suggest(t *testing.T, targets ...Target) Result {
	t.Helper()
	r, err := Suggest(Request{
		Cluster: s.Cluster, Records: s.records, Targets: targets, Directions: []policy.Direction{policy.Ingress, policy.Egress},
	})
	if err != nil {
		t.Fatal(err)
	}
	return r
}
