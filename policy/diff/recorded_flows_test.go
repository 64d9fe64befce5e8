package diff

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/random"
)

// flowRecords returns the records that the agents would write for f, one for each direction that a pod evaluates.
func flowRecords(c policy.Cluster, f policy.Flow) (all []flow.Record) {
	v := policy.Decide(c, f)
	endpoint := func(a netip.Addr) flow.Endpoint {
		p := flow.Endpoint{Address: a}
		var owner identity.Pod
		for _, pod := range c.Pods {
			if slices.Contains(pod.Addresses, a) && (owner.Name == "" || pod.IsNewerThan(owner)) {
				owner = pod
			}
		}
		for _, n := range c.Nodes {
			if owner.Name == "" && slices.Contains(n.AllIPs(), a) {
				p.Owner = &flow.Owner{Node: n.Name}
			}
		}
		if owner.Name != "" {
			p.Owner = &flow.Owner{Namespace: owner.Namespace, Pod: owner.Name, Labels: owner.Labels}
		}
		return p
	}
	r := flow.Record{Time: time.Unix(1000, 0), Protocol: flow.Connection{Protocol: uint8(f.Protocol)}.ProtocolName(), Source: endpoint(f.Source), Destination: endpoint(f.Destination), Count: 1}
	r.Destination.Port = f.Port
	if f.Hairpin {
		r.Service = netip.MustParseAddrPort("10.96.0.1:1")
	}
	for end, d := range map[flow.Direction]policy.Decision{flow.Egress: v.Egress, flow.Ingress: v.Ingress} {
		r.Direction, r.Verdict = end, flow.Denied
		if d.Allowed {
			r.Verdict = flow.Allowed
		}
		if (map[flow.Direction]flow.Endpoint{flow.Egress: r.Source, flow.Ingress: r.Destination}[end]).QualifiedPodName() != "" && (end == flow.Egress || v.Egress.Allowed) {
			all = append(all, r)
		}
	}
	return all
}

// TestRecordedFlowVerdictsMatchReferenceEvaluator checks on random clusters that EvaluateRecords either gives the
// verdicts of policy.Decide for a recorded flow, or reports that the result is uncertain.
func TestRecordedFlowVerdictsMatchReferenceEvaluator(t *testing.T) {
	certain, uncertain, changed := 0, 0, 0
	for seed := range testscale.Seeds(t, 200) {
		r := random.New(seed)
		before := random.Cluster(r)
		after := before
		after.Policies = slices.Concat(before.Policies[len(before.Policies)/2:], random.Cluster(r).Policies)
		for range 40 {
			f := random.Flow(r, before)
			if f.Source == f.Destination && !f.Hairpin {
				continue // this traffic never leaves the pod, so it is not recorded
			}
			records := flowRecords(before, f)
			if len(records) == 0 {
				continue
			}
			live, later := before, after
			if r.IntN(4) == 0 { // delete both pods, so that only the records describe them
				gone := func(p identity.Pod) bool {
					return slices.ContainsFunc(p.Addresses, func(a netip.Addr) bool { return a == f.Source || a == f.Destination })
				}
				live.Pods = slices.DeleteFunc(slices.Clone(before.Pods), gone)
				later.Pods = live.Pods
			}
			seen := EvaluateRecords(live, later, slices.Concat(records, records)) // a file may contain duplicate records
			s, was, is := seen[0], policy.Decide(before, f), policy.Decide(after, f)
			switch {
			case len(seen) != 1 || s.Count != 1:
				t.Fatalf("seed %d: got %d connections, want one with a count of 1", seed, len(seen))
			case s.Uncertainty != "":
				uncertain++
				continue
			case s.AllowedBefore != was.Allowed || s.AllowedAfter != is.Allowed:
				t.Fatalf("seed %d, %+v: %v then %v, want\n%+v\n%+v\nbefore:\n%s\nafter:\n%s", seed, f, s.AllowedBefore, s.AllowedAfter, was, is, random.Describe(before), random.Describe(after))
			case s.AllowedBefore != s.AllowedAfter:
				changed++
			}
			certain++
		}
	}
	if certain < 4000 || changed < 500 || uncertain == 0 || uncertain > certain/10 {
		t.Errorf("got %d certain results, %d changes and %d uncertain ones, want at least 4000, at least 500, and between 1 and 10%%", certain, changed, uncertain)
	}
}

func TestEvaluateRecordsRecognizesMarkedAPIServerDespitePlaceholderEndpoints(t *testing.T) {
	before := policy.Cluster{Namespaces: []identity.Namespace{{Name: "shop"}}, APIServer: policy.PlaceholderAPIServer()}
	after, rules := before, &policy.Rules{{Peers: []policy.Peer{{APIServer: true}}, AllPorts: true}}
	after.Policies = []policy.Policy{{Namespace: "shop", Name: "p", Subject: labels.Everything(), Ingress: rules, Egress: rules}}
	pod := flow.Endpoint{Address: netip.MustParseAddr("10.244.1.2"), Port: 9443, Owner: &flow.Owner{Namespace: "shop", Pod: "web"}}
	for _, marked := range []bool{true, false} {
		server := flow.Endpoint{Address: netip.MustParseAddr("172.18.0.2"), Port: 8443, APIServer: marked}
		seen := EvaluateRecords(before, after, []flow.Record{
			{Direction: flow.Egress, Verdict: flow.Allowed, Protocol: "TCP", Source: pod, Destination: server},
			{Direction: flow.Ingress, Verdict: flow.Allowed, Protocol: "TCP", Source: server, Destination: pod},
		})
		if len(seen) != 2 || seen[0].AllowedAfter != marked || seen[1].AllowedAfter != marked {
			t.Errorf("marked: %t: got %+v and %+v, want both allowed only if marked", marked, seen[0], seen[len(seen)-1])
		}
	}
}
