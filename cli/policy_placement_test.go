package cli

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// serviceKinds has the fields of each kind of Service.
var serviceKinds = []string{
	"type: ClusterIP", "clusterIP: None", "type: NodePort", "externalIPs: [192.168.0.200, 'fd00:168::200']", "type: LoadBalancer",
	"type: LoadBalancer, loadBalancerSourceRanges: [172.16.0.0/16, 20.0.0.0/6, 'fd00:16::/32', '2a00::/12']",
	"type: LoadBalancer, loadBalancerSourceRanges: [172.16.0.0/16, 20.0.0.0/6]",
}

// placedService is the Service of the pod server, with its clients.
type placedService struct {
	kind          string
	isLocal       bool
	isByNamespace bool // the policies admit the bystander, which is in the same namespace
	clients       []serviceClient
}

// serviceClient is an outside host, the pod client, or a process on a node.
type serviceClient struct {
	isIPv6   bool
	outside  netip.Addr
	isOnNode bool
	// dialedNode is the node whose NodePort the pod dials, or 0 if the pod dials the Service.
	dialedNode int
}

// placement assigns the pods to nodes, which are numbered from 1.
type placement struct {
	nodes      int
	nodeOf     map[string]int
	generation int // selects the pods' IPs
}

var placedPods = []string{"server", "client", "bystander"}

func randomPlacement(rng *rand.Rand, nodes, generation int) placement {
	p := placement{nodes, map[string]int{}, generation}
	for _, name := range placedPods {
		p.nodeOf[name] = 1 + rng.IntN(nodes)
	}
	return p
}

func (c serviceClient) address(ipv4, ipv6 string, args ...any) netip.Addr {
	return netip.MustParseAddr(fmt.Sprintf(map[bool]string{false: ipv4, true: ipv6}[c.isIPv6], args...))
}

func (c serviceClient) pod(p placement, name string) flow.Endpoint {
	return flow.Endpoint{
		Address: c.address("10.244.%d.%d", "fd00:244:0:%d::%d", p.nodeOf[name], 10*p.generation+slices.Index(placedPods, name)),
		Owner:   &flow.Owner{Namespace: "shop", Pod: name, Labels: map[string]string{"app": name}, Node: fmt.Sprint("n", p.nodeOf[name])},
	}
}

func (c serviceClient) node(n int) flow.Endpoint {
	return flow.Endpoint{Address: c.address("192.168.0.%d", "fd00:168::%d", n), Owner: &flow.Owner{Node: fmt.Sprint("n", n)}}
}

func (c serviceClient) meshIP(n int) flow.Endpoint {
	return flow.Endpoint{Address: c.address("10.244.%d.1", "fd00:244:0:%d::1", n), Owner: c.node(n).Owner}
}

func randomService(rng *rand.Rand, kind string, nodes int) placedService {
	s := placedService{kind: kind}
	isExternal := !strings.Contains(kind, "lusterIP")
	s.isLocal = isExternal && rng.IntN(3) == 0
	for range 1 + rng.IntN(3) {
		c := serviceClient{isIPv6: rng.IntN(2) == 0}
		switch choice := rng.IntN(8); {
		case choice < 3 && isExternal:
			c.outside = c.address("172.16.%d.9", "fd00:16:%d::9", rng.IntN(9))
		case choice < 4 && isExternal:
			for network := range 1 + rng.IntN(12) {
				c.outside = c.address("20.%d.0.9", "2a00:%d::9", network)
				s.clients = append(s.clients, c)
			}
		case choice < 5 && isExternal && !strings.Contains(kind, "externalIPs"):
			c.dialedNode = 1 + rng.IntN(nodes)
		case choice == 5:
			c.isOnNode = true
		}
		s.clients = append(s.clients, c)
	}
	return s
}

func (s placedService) manifests(p placement) string {
	spec, nodePort := s.kind, ""
	if s.isLocal {
		spec += ", externalTrafficPolicy: Local"
	}
	if strings.Contains(spec, "NodePort") || strings.Contains(spec, "LoadBalancer") {
		nodePort = "nodePort: 30080"
	}
	text := nodeManifests(p.nodes) + lintObject("v1", "Service", "server",
		"spec: {selector: {app: server}, ipFamilies: [IPv4, IPv6], ports: [{port: 80, targetPort: http, "+nodePort+"}], "+spec+"}")
	for _, name := range placedPods {
		text += lintObject("v1", "Pod", name+", labels: {app: "+name+"}", fmt.Sprintf(
			"spec: {nodeName: n%d, containers: [{name: c, ports: [{name: http, containerPort: 8080}]}]}, status: {podIPs: [{ip: %s}, {ip: '%s'}]}",
			p.nodeOf[name], serviceClient{}.pod(p, name).Address, serviceClient{isIPv6: true}.pod(p, name).Address))
	}
	return text
}

// connect returns what the policies see of one connection, as the agents record it without the history. entry is the
// node that receives an outside client, or that runs a node's process. The result is empty if kube-proxy drops it.
func (s placedService) connect(c serviceClient, p placement, entry int) []flow.Record {
	server := p.nodeOf["server"]
	in := flow.Record{Direction: flow.Ingress, Source: c.pod(p, "client"), Destination: c.pod(p, "server")}
	in.Destination.Port = 8080
	out := in
	out.Direction = flow.Egress
	switch {
	case c.outside.IsValid() && (s.isLocal || entry == server):
		if in.Source = (flow.Endpoint{Address: c.outside}); !s.isLocal {
			in.ViaNode = c.node(entry).Address
		}
		return []flow.Record{in}
	case c.outside.IsValid(), c.isOnNode:
		in.Source = c.meshIP(entry)
		return []flow.Record{in}
	case c.dialedNode == p.nodeOf["client"]:
		out.Service, out.ViaNodePort = netip.AddrPortFrom(c.node(c.dialedNode).Address, 30080), true
	case c.dialedNode == server:
		out.Destination, out.Destination.Port = c.node(server), 30080
		in.Source = c.node(p.nodeOf["client"])
	case c.dialedNode != 0 && s.isLocal:
		return nil
	case c.dialedNode != 0:
		out.Destination, out.Destination.Port = c.node(c.dialedNode), 30080
		in.Source = c.meshIP(c.dialedNode)
	}
	return []flow.Record{out, in}
}

// record returns the flow records of all clients through one node, and drops the clients that could not connect.
func (s *placedService) record(p placement, entry int) (text string) {
	s.clients = slices.DeleteFunc(s.clients, func(c serviceClient) bool { return s.connect(c, p, entry) == nil })
	for i, c := range s.clients {
		for _, r := range s.connect(c, p, entry) {
			r.Time, r.Node = time.Unix(int64(1e9+i), 0), "n1"
			r.Verdict, r.Protocol = flow.Allowed, "TCP"
			r.Count = 5
			line, _ := json.Marshal(r)
			text += string(line) + "\n"
		}
	}
	return text
}

// check evaluates all clients through every node, and the pods that must stay denied.
func (s placedService) check(t *testing.T, p placement, policies string) (failures []string) {
	t.Helper()
	found, err := manifest.Read(manifest.Source{Paths: []string{"-"}, Stdin: strings.NewReader(s.manifests(p) + "---\n" + policies)})
	if err != nil {
		t.Fatal(err)
	}
	expect := func(r flow.Record, want flow.Verdict) {
		v := policy.Decide(found.Cluster, policy.Flow{Source: r.Source.Address, Destination: r.Destination.Address, Protocol: identity.TCP, Port: r.Destination.Port})
		if d := map[flow.Direction]policy.Decision{flow.Egress: v.Egress, flow.Ingress: v.Ingress}[r.Direction]; d.Allowed != (want == flow.Allowed) {
			failures = append(failures, fmt.Sprintf("%s → %s: want %s, got: %s", r.Source.Address, r.Destination.Address, want, d.Reason))
		}
	}
	for _, c := range s.clients {
		for entry := 1; entry <= p.nodes; entry++ {
			for _, r := range s.connect(c, p, entry) {
				expect(r, flow.Allowed)
			}
		}
	}
	for _, c := range []serviceClient{{}, {isIPv6: true}} {
		direct := s.connect(c, p, 0)[1]
		direct.Source = c.pod(p, "bystander")
		expect(direct, map[bool]flow.Verdict{false: flow.Denied, true: flow.Allowed}[s.isByNamespace])
		if direct.Source.Address = c.address("172.16.99.9", "fd00:16:99::9"); s.isLocal {
			expect(direct, flow.Denied)
		}
	}
	return failures
}

//kith:slow
func TestSuggestedPoliciesHoldUnderOtherPlacements(t *testing.T) {
	decided := map[string]int{}
	for seed := range testscale.Seeds(t, 40) {
		rng := rand.New(rand.NewPCG(seed, 0))
		for _, kind := range serviceKinds {
			first := randomPlacement(rng, 1+rng.IntN(3), 1)
			s := randomService(rng, kind, first.nodes)
			records := s.record(first, 1+rng.IntN(first.nodes))
			args := []string{"policy", "suggest", "shop", "-f", lintFile(t, "all.yaml", s.manifests(first)), "--flows", lintFile(t, "flows.json", records)}
			if cidrs := []string{"", "192.168.0.0/24", "192.168.0.0/24,fd00:168::/64", "192.168.0.0/24,10.0.0.0/8,fd00:100::/24,fd00:200::/24"}[rng.IntN(4)]; cidrs != "" {
				args = append(args, "--node-cidr", cidrs)
			}
			if s.isByNamespace = seed%2 == 1; s.isByNamespace {
				args = append(args, "--by", "namespace")
			}
			code, policies, stderr := runKith(t, args...)
			if code == exitUsage && records != "" {
				t.Fatalf("seed %d: %s", seed, stderr)
			}
			if code != exitReady {
				continue
			}
			decided[kind]++
			policies += lintPolicy("deny", "podSelector: {}, policyTypes: [Ingress, Egress]")
			if _, report, _ := runKith(t, "policy", "lint", "-f", args[4], "-f", lintFile(t, "policies.yaml", policies)); strings.Contains(report, "warning") {
				t.Fatalf("seed %d: %+v: lint warns of\n%s%s", seed, s, policies, report)
			}
			for generation := 2; generation < 8; generation++ {
				later := randomPlacement(rng, first.nodes+1, generation)
				if failures := s.check(t, later, policies); failures != nil {
					t.Fatalf("seed %d: %+v, recorded in %v and moved to %v: %s\n%s", seed, s, first, later, failures[0], policies)
				}
			}
		}
	}
	for _, kind := range serviceKinds {
		if decided[kind] == 0 {
			t.Errorf("got no case with exit code 0 for {%s}", kind)
		}
	}
	t.Log("cases with exit code 0:", decided)
}

func TestDeniedClientOpensAPortToAllOnlyIfItAdmitsTheNodes(t *testing.T) {
	p := placement{2, map[string]int{"server": 1, "client": 2, "bystander": 2}, 1}
	s := placedService{kind: "type: LoadBalancer", clients: []serviceClient{{}}}
	denied := s.connect(serviceClient{outside: netip.MustParseAddr("172.16.0.10")}, p, 1)[0]
	denied.Time, denied.ViaNode = time.Unix(1e9, 0), netip.Addr{}
	denied.Verdict, denied.Protocol = flow.Denied, "TCP"
	denied.Count = 5
	line, _ := json.Marshal(denied)
	records := lintFile(t, "flows.json", s.record(p, 1)+string(line))
	suggest := func(admitted string) string {
		objects := s.manifests(p) + lintPolicy("old", "podSelector: {}, ingress: [{from: [{podSelector: {}}, {ipBlock: {cidr: "+admitted+"}}]}]")
		return "policy suggest shop/server --ingress --denied -f " + lintFile(t, "all.yaml", objects) + " --flows " + records
	}
	checkOutput(t, suggest("172.16.0.9/32"), exitDifferent, "shop/old limits the clients", "cidr: 172.16.0.10/32", "!cidr: 0.0.0.0/0")
	checkOutput(t, suggest("192.168.0.0/24"), exitReady, "cidr: 0.0.0.0/0")
}

func TestUnknownPodDoesNotShrinkThePodRangeWithoutNodes(t *testing.T) {
	p := placement{2, map[string]int{"server": 1, "client": 2, "bystander": 2}, 1}
	s := placedService{kind: "type: LoadBalancer"}
	for _, ip := range []string{"172.16.0.9", "10.244.2.99"} {
		s.clients = append(s.clients, serviceClient{outside: netip.MustParseAddr(ip)})
	}
	objects := lintFile(t, "all.yaml", strings.TrimPrefix(s.manifests(p), nodeManifests(p.nodes)))
	checkOutput(t, "policy suggest shop/server -f "+objects+" --flows "+lintFile(t, "flows.json", s.record(p, 1)), exitReady, "- 10.244.0.0/16")
}
