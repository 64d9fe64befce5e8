package main

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/peermessage"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/observe"
	"github.com/kithnet/kith/policy/history"
	"github.com/kithnet/kith/policy/history/recorder"
)

// The workload. docs/design/benchmarks.md describes it.
const (
	podsPerNode           = 30
	deployments, replicas = 6, 10 // per namespace
	// Each pod has four servers and two clients. The namespace's CronJob has only the servers.
	entriesPerNamespace = deployments*6 + 4
	// Once per trafficInterval, each pod repeats its connections, and each CronJob runs.
	trafficInterval = 5 * time.Minute
	podLifetime     = 24 * time.Hour
	// fullWatchers is the number of nodes that receive all pod events: those that may coordinate.
	fullWatchers = 3
)

type simulatedPod struct {
	identity.Pod
	node, namespace, deployment int // the CronJob has the deployment index -1
	owner                       *flow.Owner
}

type cluster struct {
	now        time.Time
	random     *rand.Rand
	nodeNames  []string
	recorders  []*recorder.Recorder
	namespaces []identity.Namespace
	pods       [][]simulatedPod // by namespace
	podCount   int
}

func newCluster(nodes int, s recorder.Store) *cluster {
	c := &cluster{now: time.Now().Add(-2 * history.RefreshInterval), random: rand.New(rand.NewPCG(1, 1))}
	for i := range nodes * podsPerNode / (deployments * replicas) {
		name := fmt.Sprint("history-", i)
		c.namespaces = append(c.namespaces, identity.Namespace{Name: name, Labels: map[string]string{"kubernetes.io/metadata.name": name, "team": "team-" + name}})
	}
	for i := range nodes {
		name := fmt.Sprintf("node-%04d", i)
		r := recorder.New(recorder.Options{
			Log: slog.Default(), Node: name, Now: func() time.Time { return c.now }, Store: s,
			Nodes: func() ([]string, int) { return c.nodeNames, nodes },
			Send: func(to string, message []byte) {
				kind, body := peermessage.Decode(message)
				c.recorders[slices.Index(c.nodeNames, to)].Receive(name, kind, body)
			},
		})
		r.NamespacesChanged(identity.NamespaceChange{All: true, Put: c.namespaces})
		r.Start(nil)
		c.nodeNames, c.recorders, c.now = append(c.nodeNames, name), append(c.recorders, r), c.now.Add(time.Millisecond)
	}
	c.now = c.now.Add(time.Minute)
	c.pods = make([][]simulatedPod, len(c.namespaces))
	for namespace := range c.pods {
		for i := range deployments * replicas {
			c.pods[namespace] = append(c.pods[namespace], c.startPod(namespace, i%deployments))
		}
	}
	return c
}

// warmUp fills the histories at different times within one refresh interval, so that refreshes are due at a steady
// rate.
func (c *cluster) warmUp(ctx context.Context) {
	start := c.now
	for namespace, pods := range c.pods {
		c.now = start.Add(history.RefreshInterval * time.Duration(namespace) / time.Duration(len(c.pods)))
		job := c.startPod(namespace, -1)
		pods = append(slices.Clip(pods), job)
		for _, p := range pods {
			c.connect(p)
		}
		c.now = c.now.Add(time.Minute)
		for _, p := range pods {
			c.recorders[p.node].SyncDue(ctx)
		}
		c.notify(job, identity.PodChange{Delete: []identity.PodKey{job.Key()}})
	}
	c.now = start.Add(history.RefreshInterval + trafficInterval/2)
}

// run advances the clock by d, with traffic, Jobs and rollouts, and does the periodic work of recorder.Recorder.Run.
func (c *cluster) run(ctx context.Context, d time.Duration) {
	ticksIn := func(d time.Duration) int { return int(d / recorder.CheckSpacing) }
	for tick := range ticksIn(d) {
		c.now = c.now.Add(recorder.CheckSpacing)
		for namespace, pods := range c.pods {
			if (tick+namespace*ticksIn(trafficInterval)/len(c.pods))%ticksIn(trafficInterval) != 0 {
				continue
			}
			job := c.startPod(namespace, -1)
			c.connect(job)
			c.notify(job, identity.PodChange{Delete: []identity.PodKey{job.Key()}})
			for i, p := range pods {
				if c.random.Int64N(int64(podLifetime/trafficInterval)) == 0 {
					c.notify(p, identity.PodChange{Delete: []identity.PodKey{p.Key()}})
					pods[i] = c.startPod(namespace, p.deployment)
				}
				c.connect(pods[i])
			}
		}
		for i, r := range c.recorders {
			if (tick+i)%ticksIn(recorder.ReportInterval) == 0 {
				r.SyncDue(ctx)
				r.SendReport()
			}
			if i < fullWatchers {
				r.CheckNext(ctx)
			}
		}
	}
}

// startPod starts a pod on a random node.
func (c *cluster) startPod(namespace, deployment int) simulatedPod {
	c.podCount++
	p := simulatedPod{node: c.random.IntN(len(c.recorders)), namespace: namespace, deployment: deployment, owner: c.workload(namespace, deployment)}
	p.owner.Pod = fmt.Sprint("pod-", c.podCount)
	p.Pod = identity.Pod{Namespace: p.owner.Namespace, Name: p.owner.Pod, Node: c.nodeNames[p.node], Created: c.now}
	c.notify(p, identity.PodChange{Put: []identity.Pod{p.Pod}})
	return p
}

func (c *cluster) notify(p simulatedPod, change identity.PodChange) {
	for _, r := range c.recorders[:min(fullWatchers, len(c.recorders))] {
		r.PodsChanged(change)
	}
	if p.node >= fullWatchers {
		c.recorders[p.node].PodsChanged(change)
	}
}

func (c *cluster) workload(namespace, deployment int) *flow.Owner {
	name := fmt.Sprint("service-", deployment)
	owner := &flow.Owner{Namespace: c.namespaces[namespace].Name, Pod: name, Workload: "Deployment/" + name, Labels: map[string]string{
		"app.kubernetes.io/name": name, "app.kubernetes.io/part-of": c.namespaces[namespace].Name, "pod-template-hash": fmt.Sprint(c.podCount),
	}}
	if deployment < 0 {
		owner.Workload = fmt.Sprint("Job/backup-", c.now.Unix()/60)
	}
	return owner
}

// connect makes two connections of each kind that a pod has, as its node would observe them.
func (c *cluster) connect(p simulatedPod) {
	local, remote := netip.MustParseAddr("10.244.0.2"), netip.MustParseAddr("10.245.0.2")
	next, previous := (p.namespace+1)%len(c.namespaces), (p.namespace+len(c.namespaces)-1)%len(c.namespaces)
	deployment := max(p.deployment, 0)
	peers := []flow.Endpoint{
		{Owner: &flow.Owner{Namespace: "kube-system", Pod: "coredns", Workload: "Deployment/coredns", Labels: map[string]string{"k8s-app": "kube-dns"}}},
		{Domain: "api.example.org"}, {Owner: c.workload(p.namespace, (deployment+1)%deployments)}, {Owner: c.workload(next, deployment)},
	}
	servers := len(peers)
	if p.deployment >= 0 {
		peers = append(peers, flow.Endpoint{Owner: c.workload(p.namespace, (deployment+deployments-1)%deployments)}, flow.Endpoint{Owner: c.workload(previous, deployment)})
	}
	for i, peer := range peers {
		peer.Address = remote
		r := flow.Record{Time: c.now, Direction: flow.Egress, Verdict: flow.Allowed, Protocol: "TCP", Count: 2, Source: flow.Endpoint{Address: local, Owner: p.owner}, Destination: peer}
		if i >= servers {
			r.Direction, r.Source, r.Destination = flow.Ingress, r.Destination, r.Source
		}
		r.Destination.Port = uint16(8080 + i)
		connection := flow.Connection{Protocol: 6, Source: netip.AddrPortFrom(r.Source.Address, 0), Destination: netip.AddrPortFrom(r.Destination.Address, r.Destination.Port)}
		cluster := policy.Cluster{Namespaces: []identity.Namespace{c.namespaces[p.namespace]}}
		c.recorders[p.node].Observed([]observe.Observation{{Record: r, Connection: connection, Cluster: cluster}})
		c.recorders[p.node].Ended(r.Direction, flow.ConntrackEvent{Connection: connection, FinalStats: &flow.FinalStats{Answered: true}})
	}
}
