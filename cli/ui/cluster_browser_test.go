//go:build browser

package ui

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"sync"
	"time"

	"github.com/kithnet/kith/cli/flows"
	"github.com/kithnet/kith/cli/internal/lookup"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/why"
)

// fakeCluster supplies the UI with fixed data.
type fakeCluster struct {
	mu           sync.Mutex // guards the next three fields
	inventory    Inventory
	inventoryErr error
	sources      Sources

	pastFlows []flow.Record
	liveFlows chan flow.Record
	// summarized makes Mesh return summaries for all nodes but one, as it does for agents that respond slowly.
	summarized bool
	histories  map[string]History // by namespace
}

func (c *fakeCluster) History(_ context.Context, namespace string) (History, error) {
	if h, ok := c.histories[namespace]; ok {
		return h, nil
	}
	return History{UnavailableReason: "namespace " + namespace + " has no traffic history"}, nil
}

func (c *fakeCluster) Inventory(context.Context) (Inventory, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.inventory, c.inventoryErr
}

func (c *fakeCluster) Sources() Sources {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.sources
}

// change modifies the cluster while a page reads it.
func (c *fakeCluster) change(modify func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	modify()
}

func (c *fakeCluster) ResolveFilter(ctx context.Context, text, namespace string) []flows.Term {
	return flows.ResolveTerms(ctx, lookup.Resolver{Namespace: namespace}, text)
}

func (c *fakeCluster) Follow(ctx context.Context, onRecord func(flow.Record)) {
	for _, r := range c.pastFlows {
		onRecord(r)
	}
	c.change(func() { c.sources.IsLoading = false })
	for {
		select {
		case <-ctx.Done():
			return
		case r := <-c.liveFlows:
			onRecord(r)
		}
	}
}

func (c *fakeCluster) Mesh(context.Context) (Mesh, error) {
	if c.inventory.NoLiveFlows != "" {
		return Mesh{UnavailableReason: "missing RBAC permission: get daemonsets in kith-system"}, nil
	}
	m := sampleMesh()
	for _, n := range m.Nodes[:2] {
		if c.summarized {
			*n.Report = n.Report.Summarize()
		}
	}
	return m, nil
}

func (c *fakeCluster) NodeReport(_ context.Context, node string) (Node, error) {
	for _, n := range sampleMesh().Nodes[1:] {
		if n.Node == node {
			return n, nil
		}
	}
	return Node{Node: node, Error: "timed out"}, nil
}

func sampleMesh() Mesh {
	now, names := time.Now(), []string{"node-1", "node-2", "node-3"}
	m := Mesh{Problems: []Problem{{Nodes: names[:2], Problem: agentapi.Problem{
		Code: "KeyRotationWaiting", Severity: agentapi.SeverityWarning, Object: "node node-3", Detail: "WireGuard key rotation is waiting for it",
		Effect: "The current keys stay in use.", Remedy: "If this persists, check its agent and its gossip port.",
	}}}}
	for i, name := range names {
		r := agentapi.Report{
			Node: name, Version: "v0.1.0", Ready: true, Device: agentapi.Device{Name: "kith0", Kind: "kernel", MTU: 1420},
			Keys: agentapi.Keys{Generation: 7, Settled: 7, Rotated: now.Add(-50 * time.Hour), Next: now.Add(118 * time.Hour)}, Policies: 4, Attachments: 5 + i,
		}
		for j, other := range names {
			r.Members = append(r.Members, agentapi.Member{Node: other, State: agentapi.Alive})
			if i != j {
				way := agentapi.TunnelPath{Node: other, RoundTrip: time.Duration(310+70*i*j) * time.Microsecond, MTU: 1420}
				if i+j == 2 && i > 0 {
					way.Loss = 0.04
				}
				r.TunnelPaths = append(r.TunnelPaths, way)
				r.Peers = append(r.Peers, agentapi.Peer{Node: other, Lane: 1, PresharedKey: "agreed", LastHandshake: now.Add(-40 * time.Second)})
			}
		}
		m.Nodes = append(m.Nodes, Node{Node: name, Report: &r})
	}
	return m
}

func (c *fakeCluster) Repair(_ context.Context, denial flow.Record) (string, error) {
	return "# for " + denial.Source.Workload, nil
}

func (c *fakeCluster) Trace(_ context.Context, from, to string) (Trace, error) {
	pod, _, _ := strings.Cut(to, ":")
	if strings.Contains(from, "backup") {
		return Trace{}, why.ErrNotFound
	}
	return Trace{
		From: from, To: to, Verdict: why.Blocked, Summary: "does not get through",
		Hops: []Hop{
			{Kind: why.HopSource, Line: Line{Verdict: why.Passes, Text: from + " (10.244.1.9)"}},
			{Kind: why.HopEgress, Line: Line{Verdict: why.Passes, Text: "node-1: no policy isolates " + from + " for egress", Details: []string{"Kith's nftables table accepts it"}}},
			{Kind: why.HopTunnel, Line: Line{Verdict: why.Passes, Text: "node-1 → node-2 on lane 1, last handshake 40s ago, round trip 310µs, loss 0%, MTU 1420"}},
			{Kind: why.HopIngress, Line: Line{Verdict: why.Blocked, Text: "node-2: " + pod + " is isolated for ingress by data/postgres and no rule allows it", Details: []string{
				"the closest match is rule 0 of data/postgres:", "  label app of pod " + from + ` is "search", but the rule requires "api" or "cart"`, "Kith's nftables table drops it",
			}}},
			{Kind: why.HopDestination, Line: Line{Verdict: why.Passes, Text: pod + " (10.244.2.7) listens on 5432/TCP"}},
		},
		SuggestedPolicies: `---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: postgres-from-shop-search-5432
  namespace: data
spec:
  podSelector:
    matchLabels:
      app: postgres
  policyTypes:
  - Ingress
  ingress:
  - from:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: shop
      podSelector:
        matchLabels:
          app: search
    ports:
    - port: 5432
      protocol: TCP
`,
	}, nil
}

func (c *fakeCluster) Suggest(_ context.Context, workload string, end flow.Direction) (string, error) {
	return fmt.Sprintf("# for what %s does: %s\nkind: NetworkPolicy\n", workload, end), nil
}

func (c *fakeCluster) DryRun(_ context.Context, manifests string) (DryRunResult, error) {
	if !strings.Contains(manifests, "kind: NetworkPolicy") {
		return DryRunResult{}, errors.New("standard input:1: kind: write NetworkPolicy or ClusterNetworkPolicy")
	}
	return DryRunResult{Summary: "Connections since 09:14: 2148. Of those, pairs that would be denied: 2, and allowed: 1", Sections: []Section{
		{Title: "Would be denied", Lines: []Line{
			{Verdict: why.Blocked, Text: "monitoring/prometheus → data/postgres 9187/TCP: 412 times, last at 11:58:03", Details: []string{"ingress: no rule of data/postgres allows it; before: ingress rule 1 of data/postgres"}},
			{Verdict: why.Blocked, Text: "shop/cart → data/postgres 5432/TCP: 96 times, last at 11:57:49", Details: []string{"ingress: no rule of data/postgres allows it; before: ingress rule 0 of data/postgres"}},
		}},
		{Title: "Would be allowed", Lines: []Line{
			{Verdict: why.Passes, Text: "shop/search → data/postgres 5432/TCP: 9 times, last at 11:58:12", Details: []string{"ingress: ingress rule 0 of data/postgres; before: no rule of data/postgres allows it"}},
		}},
		{Title: "All changes, including those without recorded traffic", Collapsed: true, Lines: []Line{
			{Verdict: why.Passes, Text: "data/postgres from shop/search: 5432/TCP (used 9 times)"},
		}},
	}}, nil
}

// addWorkload adds a workload with the given number of pods, and returns the first pod as a flow endpoint.
func (c *fakeCluster) addWorkload(namespace, workload string, pods int) flow.Endpoint {
	kind, name, _ := strings.Cut(workload, "/")
	c.inventory.Namespaces = append(c.inventory.Namespaces, namespace)
	var first flow.Endpoint
	for i := range pods {
		n := len(c.inventory.Pods)
		p := Pod{Namespace: namespace, Workload: workload, Node: fmt.Sprintf("node-%d", n%3+1), Address: fmt.Sprintf("10.%d.%d.%d", 244+n/600, n%3+1, n/3%200+4), Ready: true}
		p.Name = map[string]string{"Deployment": fmt.Sprintf("%s-7c9d-%03x", name, 0x2b1+97*n), "StatefulSet": fmt.Sprintf("%s-%d", name, i), "DaemonSet": fmt.Sprintf("%s-%03x", name, 0x3c4+97*n)}[kind]
		c.inventory.Pods = append(c.inventory.Pods, p)
		if i == 0 {
			first = flow.Endpoint{Address: netip.MustParseAddr(p.Address), Owner: &flow.Owner{Namespace: namespace, Pod: p.Name, Workload: workload, Node: p.Node}}
		}
	}
	return first
}

// allowedFlow returns the record of an allowed TCP connection. It is recorded at ingress, or at egress for an external
// destination.
func allowedFlow(from, to flow.Endpoint, port uint16) flow.Record {
	to.Port = port
	r := flow.Record{Time: time.Now(), Node: "node-2", Direction: flow.Ingress, Verdict: flow.Allowed, Protocol: "TCP", Source: from, Destination: to, Count: 1}
	if to.Owner == nil {
		r.Direction = flow.Egress
	}
	return r
}

func asDenied(r flow.Record, w flow.Decision) flow.Record {
	r.Verdict, r.Decision = flow.Denied, &w
	return r
}

// shopCluster returns the cluster of a small online shop, with allowed, denied and audited flows.
func shopCluster() *fakeCluster {
	c := &fakeCluster{liveFlows: make(chan flow.Record), inventory: Inventory{Cluster: "production"}}
	outside := func(a string) flow.Endpoint { return flow.Endpoint{Address: netip.MustParseAddr(a)} }
	ingress := c.addWorkload("ingress", "DaemonSet/envoy", 3)
	web, api, cart := c.addWorkload("shop", "Deployment/web", 4), c.addWorkload("shop", "Deployment/api", 3), c.addWorkload("shop", "Deployment/cart", 2)
	search, mailer := c.addWorkload("shop", "Deployment/search", 2), c.addWorkload("shop", "Deployment/mailer", 1)
	pay, ledger := c.addWorkload("payments", "Deployment/checkout", 2), c.addWorkload("payments", "StatefulSet/ledger", 1)
	db, cache, queue := c.addWorkload("data", "StatefulSet/postgres", 2), c.addWorkload("data", "StatefulSet/redis", 3), c.addWorkload("data", "StatefulSet/nats", 3)
	prometheus, grafana := c.addWorkload("monitoring", "StatefulSet/prometheus", 1), c.addWorkload("monitoring", "Deployment/grafana", 1)
	dns := c.addWorkload("kube-system", "Deployment/coredns", 2)
	rule := 0
	lock := flow.Decision{Tier: "Admin", Policy: "no-metadata", Rule: &rule}
	metadata := asDenied(allowedFlow(mailer, outside("169.254.169.254"), 80), lock)
	isolated := func(p string) flow.Decision { return flow.Decision{Tier: "NetworkPolicy", IsolatedBy: []string{p}} }
	audited := allowedFlow(prometheus, api, 9090)
	audited.Audit = &flow.Audit{Verdict: flow.Denied, Decision: isolated("shop/default-deny")}
	c.pastFlows = []flow.Record{
		allowedFlow(outside("203.0.113.7"), ingress, 443), allowedFlow(outside("198.51.100.24"), ingress, 443), allowedFlow(ingress, web, 8080), allowedFlow(ingress, api, 8080),
		allowedFlow(web, api, 8080), allowedFlow(api, cart, 8080), allowedFlow(api, search, 8080), allowedFlow(api, pay, 8443), allowedFlow(pay, ledger, 5000), allowedFlow(cart, cache, 6379),
		allowedFlow(api, db, 5432), allowedFlow(cart, db, 5432), allowedFlow(pay, outside("192.0.2.80"), 443), allowedFlow(cart, queue, 4222), allowedFlow(mailer, queue, 4222),
		allowedFlow(prometheus, db, 9187), audited, allowedFlow(grafana, prometheus, 9090), allowedFlow(api, dns, 53), allowedFlow(pay, dns, 53), metadata,
		asDenied(allowedFlow(prometheus, ledger, 9090), isolated("payments/ledger")), asDenied(allowedFlow(search, db, 5432), isolated("data/postgres")),
	}
	for i := range c.pastFlows {
		c.pastFlows[i].Time = time.Now().Add(time.Duration(i-len(c.pastFlows)) * 9 * time.Second)
		c.pastFlows[i].Count = uint64(1 + i*i%17)
	}
	// a pod of a deleted `kith test` namespace, which the page must hide
	deleted := flow.Endpoint{Owner: &flow.Owner{Namespace: "kith-test-b2c4d", Pod: "open-1"}}
	c.pastFlows = append(c.pastFlows, asDenied(allowedFlow(deleted, dns, 53), isolated("kith-test-b2c4d/closed")))
	c.inventory.Policies = []Policy{
		{Name: "no-metadata", Tier: "Admin", Subjects: c.podsWithPrefix(""), Egress: []string{"allows pods app=agent in kube-system", "denies 169.254.169.254/32"}},
		{Name: "data/postgres", Tier: "NetworkPolicy", Subjects: c.podsWithPrefix("data/postgres"), Ingress: []string{
			"allows pods app in (api,cart) in shop, port 5432/TCP", "allows pods in monitoring, port 9187/TCP",
		}},
		{Name: "payments/ledger", Tier: "NetworkPolicy", Subjects: c.podsWithPrefix("payments/ledger"), Ingress: []string{"allows pods app=checkout in payments, port 5000/TCP"}},
	}
	return c
}

func (c *fakeCluster) podsWithPrefix(prefix string) (names []string) {
	for _, p := range c.inventory.Pods {
		if name := p.Namespace + "/" + p.Name; strings.HasPrefix(name, prefix) {
			names = append(names, name)
		}
	}
	return names
}

// largeCluster returns a cluster with the given number of workloads, twenty per namespace. Each workload connects to
// three others.
func largeCluster(workloads int) *fakeCluster {
	c := &fakeCluster{liveFlows: make(chan flow.Record), inventory: Inventory{Cluster: "city"}}
	var all []flow.Endpoint
	for i := range workloads {
		all = append(all, c.addWorkload(fmt.Sprintf("team-%02d", i/20), fmt.Sprintf("Deployment/%s-%d", []string{"web", "api", "worker", "cache", "gateway"}[i%5], i), 1+i%3))
	}
	for i, from := range all {
		for n := range 3 {
			r := allowedFlow(from, all[(i*7+n*131+20)%len(all)], 8080)
			if i%50 == 0 && n == 0 {
				r = asDenied(r, flow.Decision{Tier: "NetworkPolicy", IsolatedBy: []string{"team/default-deny"}})
			}
			c.pastFlows = append(c.pastFlows, r)
		}
	}
	return c
}
