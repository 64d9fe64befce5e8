package matrix_test

import (
	"fmt"
	"math/big"
	"net/netip"
	"runtime"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/matrix"
	"github.com/kithnet/kith/policy/random"
)

const appsPerTenant = 3

func selectApp(n int) labels.Selector {
	return labels.SelectorFromSet(labels.Set{"app": fmt.Sprint(n)})
}

// tenantCluster returns namespaces that have the same pods, and no policies.
func tenantCluster(tenants int) (c policy.Cluster, endpoints []matrix.Endpoint) {
	ip := netip.MustParseAddr("10.244.0.10")
	for i := range tenants {
		namespace := fmt.Sprint("tenant", i)
		c.Namespaces = append(c.Namespaces, identity.Namespace{Name: namespace})
		for n := range appsPerTenant {
			ip = ip.Next()
			name, ips := fmt.Sprint(n), []netip.Addr{ip}
			c.Pods = append(c.Pods, identity.Pod{Namespace: namespace, Name: name, Labels: map[string]string{"app": name}, Addresses: ips})
			endpoints = append(endpoints, matrix.Endpoint{Name: namespace + "/" + name, Addresses: ips})
		}
	}
	return c, endpoints
}

// TestPortTableAgreesWithCellsForManyPoliciesPerPod includes policies that isolate a direction without a rule for it.
// In every tenth cluster, more policies name a pod than the filter stores.
func TestPortTableAgreesWithCellsForManyPoliciesPerPod(t *testing.T) {
	ports := []matrix.Port{{Protocol: identity.TCP, Number: 1}, {Protocol: identity.TCP, Number: 2}}
	for seed := range testscale.Seeds(t, 300) {
		r := random.New(seed)
		c, endpoints := tenantCluster(2)
		randomRules := func() *policy.Rules {
			if r.IntN(2) == 0 {
				return &policy.Rules{}
			}
			port := uint16(1 + r.IntN(len(ports)))
			peer := policy.Peer{OwnNamespace: r.IntN(2) == 0, Namespaces: labels.Everything(), Pods: selectApp(r.IntN(appsPerTenant))}
			return &policy.Rules{{Action: policy.Accept, Peers: []policy.Peer{peer}, Ports: []policy.Port{{Protocol: identity.TCP, First: port, Last: port}}}}
		}
		if seed%10 == 0 {
			rules := &policy.Rules{{Action: policy.Accept, AllPorts: true, Peers: []policy.Peer{{Namespaces: labels.Everything(), Pods: selectApp(1)}}}}
			for i := range 100 {
				c.Policies = append(c.Policies, policy.Policy{Namespace: "unused", Name: fmt.Sprint(i), Subject: selectApp(0), Ingress: rules})
			}
		}
		for i := range 6 {
			c.Policies = append(c.Policies, policy.Policy{Namespace: "tenant0", Name: fmt.Sprint(i), Subject: selectApp(0), Ingress: randomRules(), Egress: randomRules()})
		}
		checkPortTable(t, seed, matrix.New(c), endpoints, ports)
	}
}

func TestPortTableMemoryPerPodIsBounded(t *testing.T) {
	bytesPerPod := func(peer policy.Peer) float64 {
		c, endpoints := tenantCluster(2000)
		for _, ns := range c.Namespaces {
			rules := &policy.Rules{{Action: policy.Accept, AllPorts: true, Peers: []policy.Peer{peer}}}
			c.Policies = append(c.Policies, policy.Policy{Namespace: ns.Name, Name: "server", Subject: selectApp(0), Ingress: rules})
		}
		m := matrix.New(c)
		var before, after runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&before)
		table := m.PortTable([]matrix.Port{{Protocol: identity.TCP, Number: 80}})
		var allowed, denied big.Int
		for _, from := range endpoints[1:] {
			table.PairVerdicts(&from, &endpoints[0], &allowed, &denied)
		}
		runtime.GC()
		runtime.ReadMemStats(&after)
		runtime.KeepAlive(table)
		runtime.KeepAlive(endpoints)
		return (float64(after.HeapAlloc) - float64(before.HeapAlloc)) / float64(len(endpoints))
	}
	for name, peer := range map[string]policy.Peer{
		"own namespace": {OwnNamespace: true, Pods: selectApp(1)},
		"any namespace": {Namespaces: labels.Everything(), Pods: selectApp(1)},
	} {
		if got := bytesPerPod(peer); got > 2000 {
			t.Errorf("%s: got %.0f bytes per pod, want at most 2000", name, got)
		}
	}
}

func TestPortTableTellsRulesApartBesidePoliciesWithoutRules(t *testing.T) {
	allow := func(app int, port uint16) *policy.Rules {
		peer := policy.Peer{OwnNamespace: true, Pods: selectApp(app)}
		return &policy.Rules{{Action: policy.Accept, Peers: []policy.Peer{peer}, Ports: []policy.Port{{Protocol: identity.TCP, First: port, Last: port}}}}
	}
	c, endpoints := tenantCluster(1)
	for i, rules := range [][2]*policy.Rules{{{}, allow(1, 443)}, {allow(2, 5432), nil}, {allow(1, 9187), nil}, {{}, allow(2, 443)}} {
		c.Policies = append(c.Policies, policy.Policy{Namespace: "tenant0", Name: fmt.Sprint(i), Subject: selectApp(0), Ingress: rules[0], Egress: rules[1]})
	}
	checkPortTable(t, 0, matrix.New(c), endpoints, []matrix.Port{{Protocol: identity.TCP, Number: 5432}, {Protocol: identity.TCP, Number: 9187}})
}
