package why

import (
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
)

// dualStackCluster has the pod web on n-1, the pod api on n-2, and a dual-stack LoadBalancer Service for api, whose
// load balancer IPs are on n-1.
func dualStackCluster() Snapshot {
	addrs := kithtest.Addrs
	snap := Snapshot{Cluster: policy.Cluster{
		Namespaces: []identity.Namespace{{Name: "shop"}},
		Nodes: []policy.Node{
			{Name: "n-1", PodCIDRs: kithtest.Prefixes("10.244.1.0/24", "fd00:1::/64"), Addresses: addrs("192.0.2.1", "2001:db8::1"), MeshIPs: addrs("10.244.1.1", "fd00:1::1")},
			{Name: "n-2", PodCIDRs: kithtest.Prefixes("10.244.2.0/24", "fd00:2::/64"), Addresses: addrs("192.0.2.2", "2001:db8::2"), MeshIPs: addrs("10.244.2.1", "fd00:2::1")},
		},
	}}
	snap.Pods = []Pod{
		{PodKey: shopPodKey("web"), Node: "n-1", Ready: true, Addresses: addrs("10.244.1.5", "fd00:1::5")},
		{PodKey: shopPodKey("api"), Node: "n-2", Ready: true, Addresses: addrs("10.244.2.7", "fd00:2::7")},
	}
	for _, p := range snap.Pods {
		snap.Cluster.Pods = append(snap.Cluster.Pods, identity.Pod{Namespace: p.Namespace, Name: p.Name, Labels: map[string]string{"app": p.Name}, Addresses: p.Addresses})
	}
	vips := addrs("192.0.2.100", "2001:db8::100")
	snap.SecondaryIPOwners = map[netip.Addr][]string{vips[0]: {"n-1"}, vips[1]: {"n-1"}}
	s := Service{
		PodKey: shopPodKey("api"), ClusterIPs: addrs("10.96.0.7", "fd00:96::7"), IsLoadBalancer: true, ExternalIPs: vips, LoadBalancerVIPs: vips,
		Ports: []ServicePort{{Protocol: identity.TCP, Number: 80, TargetPort: "8080", NodePort: 30080}},
	}
	for _, a := range snap.Pods[1].Addresses {
		s.Backends = append(s.Backends, Backend{Address: a, Number: 8080, Node: "n-2", Ready: true})
	}
	snap.Services = []Service{s}
	return snap
}

// admitOnly returns a change that isolates the pod api for ingress, except from one CIDR.
func admitOnly(cidr string) func(*Snapshot) {
	return func(snap *Snapshot) {
		p := shopCluster().Cluster.Policies[0]
		p.Ingress = &policy.Rules{{AllPorts: true, Peers: []policy.Peer{{Block: &policy.IPBlock{CIDR: netip.MustParsePrefix(cidr)}}}}}
		snap.Cluster.Policies = []policy.Policy{p}
	}
}

// completeAtIPv4Listener completes trace for a server that is bound to 0.0.0.0.
func completeAtIPv4Listener(trace Trace) Result {
	responses := healthyResponses(trace)
	if len(responses) > 0 && trace.source.Is6() {
		last := responses[len(responses)-1].NodeTrace
		last.Listening, last.ListensOn = new(false), kithtest.Addrs("0.0.0.0")
	}
	return trace.Complete(responses, time.Time{})
}

func completeHealthy(trace Trace) Result { return trace.Complete(healthyResponses(trace), time.Time{}) }

func TestVerdictCoversBothFamilies(t *testing.T) {
	unchanged := func(*Snapshot) {}
	ipv6First := func(snap *Snapshot) { slices.Reverse(snap.Services[0].ClusterIPs) }
	ipv6Only := func(snap *Snapshot) { snap.Services[0].ClusterIPs = snap.Services[0].ClusterIPs[1:] }
	for _, tt := range []struct {
		name, to       string
		change         func(*Snapshot)
		arrive         func(Trace) Result
		want           Verdict
		families, text string
	}{
		{"healthy", "svc/api", unchanged, completeHealthy, Passes, "IPv4 passes, IPv6 passes", ""},
		{"an IP has one family", "[fd00:96::7]:80", unchanged, completeHealthy, Passes, "IPv6 passes", ""},
		{"IPv4 listener", "api:8080", unchanged, completeAtIPv4Listener, Passes, "IPv4 passes, IPv6 stops", "only on 0.0.0.0, which is IPv4"},
		{"IPv6 first", "svc/api", ipv6First, completeAtIPv4Listener, Unclear, "IPv6 stops, IPv4 passes", "does not listen"},
		{"IPv6 only", "svc/api", ipv6Only, completeAtIPv4Listener, Blocked, "IPv6 stops", "does not listen"},
		{"IPv6-only NodePort", "node/n-2:30080", ipv6Only, completeHealthy, Passes, "IPv6 passes, IPv4 stops", "ipFamilies are only IPv6"},
		{"IPv4 denied", "api:8080", admitOnly("::/0"), completeHealthy, Unclear, "IPv4 stops, IPv6 passes", "isolated"},
		{"IPv6 denied", "api:8080", admitOnly("0.0.0.0/0"), completeHealthy, Unclear, "IPv6 stops, IPv4 passes", "isolated"},
		{"two causes", "api:8080", admitOnly("::/0"), completeAtIPv4Listener, Blocked, "IPv4 stops, IPv6 stops", "does not listen"},
	} {
		snap := dualStackCluster()
		tt.change(&snap)
		trace := mustPlan(t, snap, "web", tt.to)
		r := tt.arrive(trace)
		if other, exists := trace.OtherFamily(); exists {
			r = r.WithOtherFamily(tt.arrive(other))
		}
		var verdicts []string
		causes := ""
		for _, f := range r.Families {
			verdicts = append(verdicts, string(f.Family)+" "+string(f.Verdict))
			causes += f.Cause
		}
		if got := strings.Join(verdicts, ", "); r.Verdict != tt.want || got != tt.families || !strings.Contains(causes, tt.text) {
			t.Errorf("%s: got %s (%s): %s\nwant %s (%s): %s", tt.name, r.Verdict, got, causes, tt.want, tt.families, tt.text)
		}
	}
}

func TestProbeIsComparedWithItsOwnFamily(t *testing.T) {
	snap := dualStackCluster()
	admitOnly("::/0")(&snap)
	trace := mustPlan(t, snap, "web", "api:8080")
	other, _ := trace.OtherFamily()
	r := trace.CompleteWithProbe(completeHealthy(trace).WithOtherFamily(completeHealthy(other)), agentapi.Probe{Outcome: agentapi.ProbeFailed})
	if r.Probe.PredictedVerdict != Blocked || r.AtHop != HopIngress {
		t.Errorf("got the prediction %s and the hop %s, want a confirmed denial at ingress", r.Probe.PredictedVerdict, r.AtHop)
	}
	for outcome, want := range map[agentapi.ProbeOutcome]Verdict{agentapi.ProbeConnected: Unclear, agentapi.ProbeFailed: Blocked} {
		both := r.WithOtherFamily(other.CompleteWithProbe(completeHealthy(other), agentapi.Probe{Outcome: outcome}))
		if both.Verdict != want || !both.Families[1].Probe.Flow.Destination.Is6() {
			t.Errorf("IPv6 %s: got %s after a probe of %s, want %s", outcome, both.Verdict, both.Families[1].Probe.Flow.Destination, want)
		}
	}
}

func TestProbedTraceDoesNotRecommendAProbe(t *testing.T) {
	trace := mustPlan(t, dualStackCluster(), "web", "203.0.113.9:443")
	before := completeHealthy(trace)
	after := trace.CompleteWithProbe(before, agentapi.Probe{Outcome: agentapi.ProbeFailed})
	if !strings.Contains(resultText(before), "--probe") || strings.Contains(resultText(after), "--probe") {
		t.Errorf("want the advice only before the probe, got:\n%s\n\n%s", resultText(before), resultText(after))
	}
}

func TestNodeMayConnectFromAnUnlistedIP(t *testing.T) {
	for _, tt := range []struct {
		from, to            string
		listedIPs, podCIDRs int
		want                Verdict
	}{
		{"node/n-1", "svc/api", 0, 2, Unclear},
		{"node/n-1", "api:8080", 0, 2, Unclear},
		{"node/n-1", "[fd00:96::7]:80", 1, 2, Unclear},
		{"node/n-1", "[fd00:96::7]:80", 1, 1, Blocked},
		{"192.0.2.1", "[fd00:96::7]:80", 1, 2, Blocked},
	} {
		snap := dualStackCluster()
		n := &snap.Cluster.Nodes[0]
		n.Addresses, n.PodCIDRs = n.Addresses[:tt.listedIPs], n.PodCIDRs[:tt.podCIDRs]
		if r := completeHealthy(mustPlan(t, snap, tt.from, tt.to)); r.Verdict != tt.want {
			t.Errorf("%+v: got %s", tt, resultText(r))
		}
	}
}

func TestPlaceholderIsNotReportedAsTheSourceIP(t *testing.T) {
	snap, from := dualStackCluster().WithUnreadable(Target{Namespace: "den", Name: "thief"})
	trace, err := snap.FindPath(Query{From: from, To: Target{Namespace: "shop", Name: "api"}, Port: Port{Number: 8080}})
	if err != nil {
		t.Fatal(err)
	}
	if got := trace.Complete(make([]Response, len(trace.Requests())), time.Time{}).Families[0].Source; got.IsValid() {
		t.Errorf("got the source %s for an unreadable pod, want none", got)
	}
}
