package main

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"k8s.io/client-go/tools/cache"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cmd/kith-agent/internal/gateway"
	"github.com/kithnet/kith/cmd/kith-agent/internal/hostport"
	"github.com/kithnet/kith/cmd/kith-agent/internal/localpod"
	localpodkube "github.com/kithnet/kith/cmd/kith-agent/internal/localpod/kube"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/repair"
	"github.com/kithnet/kith/config"
	"github.com/kithnet/kith/task"
)

const (
	// minPodPassInterval is the minimum time between two passes over the node's pods, so that a burst of changes costs
	// one pass.
	minPodPassInterval = 500 * time.Millisecond
	podPassRetryDelay  = 5 * time.Second
)

// localPods is the state of the tasks that follow this node's pods.
type localPods struct {
	watch *localpodkube.Watch
	// changed signals a change of the API's pods, the attachments or the pod CIDRs.
	changed  task.Signal
	problems atomic.Value // []agentapi.Problem
	repairer *repair.PodRepairer

	startsMu sync.Mutex
	starts   localpod.StartTracker
}

func (p *localPods) diagnostics() []agentapi.Problem {
	problems, _ := p.problems.Load().([]agentapi.Problem)
	return problems
}

// checkPods compares the API's pods with the attachments and with the rules of their host ports.
func (a *agent) checkPods(ctx context.Context) error {
	if !cache.WaitForCacheSync(ctx.Done(), a.pods.watch.HasSynced) {
		return nil
	}
	var checker localpod.Checker
	var ports hostport.Restorer
	return a.onPodChange(ctx, a.firewalls.keeper.Changed(), func() time.Time {
		node := localpod.Node{Pods: a.pods.watch.List(), Attachments: a.ipam.List(), CIDRs: a.podCIDRs(), Reserved: reservedPorts(a.cfg)}
		problems, next := checker.Check(node, time.Now())
		if restored, err := ports.Sync(node.Forwards()); err != nil {
			next = time.Now().Add(podPassRetryDelay)
			problems = append(problems, agentapi.Problem{
				Code: agentapi.CodeHostPortsNotRestored, Severity: agentapi.SeverityWarning, Detail: err.Error(),
				Effect: "Host ports on this node may not work.", Remedy: "Delete the pods that have a hostPort so that they are recreated.",
			})
		} else if restored > 0 {
			a.log.Info("restored missing NAT rules of host ports", "ports", restored)
		}
		for _, p := range problems {
			if !slices.Contains(a.pods.diagnostics(), p) {
				a.log.Warn("pod check found a problem", "code", p.Code, "problem", p.String())
			}
		}
		a.pods.problems.Store(problems)
		return next
	})
}

// answerForGateway replies to the ARP and NDP requests of virtual machines that are bridged to a pod's interface. It
// does not need the API server.
func (a *agent) answerForGateway(ctx context.Context) error {
	var responder gateway.Responder
	defer responder.Close()
	return a.onPodChange(ctx, nil, func() time.Time {
		if err := responder.Sync(a.ipam.List()); err != nil {
			a.log.Warn("cannot answer ARP and NDP for the gateway; only bridged virtual machines need this", "error", err)
		}
		return time.Time{}
	})
}

// onPodChange calls pass immediately, after each pod change or signal on also, and at the time that pass returned
// unless that is zero.
func (a *agent) onPodChange(ctx context.Context, also <-chan struct{}, pass func() time.Time) error {
	changed := a.pods.changed.Subscribe()
	for ctx.Err() == nil {
		var due <-chan time.Time
		if next := pass(); !next.IsZero() {
			due = time.After(time.Until(next))
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-also:
		case <-due:
		}
		select {
		case <-ctx.Done():
		case <-time.After(minPodPassInterval):
		}
	}
	return nil
}

func (a *agent) podCIDRs() []netip.Prefix {
	for _, n := range a.grantedNodes.List() {
		if n.Name == a.node {
			return n.PodCIDRs
		}
	}
	return nil
}

func reservedPorts(cfg config.Config) cni.ReservedPorts {
	ports := cni.ReservedPorts{
		{Protocol: "udp", Port: cfg.WireGuard.Port, Setting: "wireguard.port"},
		{Protocol: "udp", Port: cfg.WireGuard.Port + 1, Setting: "wireguard.port"}, // the second WireGuard device
		{Protocol: "udp", Port: cfg.Gossip.Port, Setting: "gossip.port"},
		{Protocol: "tcp", Port: cfg.Gossip.Port, Setting: "gossip.port"},
		{Protocol: "udp", Port: cfg.Probe.Port, Setting: "probe.port"},
		{Protocol: "udp", Port: cfg.Announce.Port, Setting: "announce.port"},
		{Protocol: "tcp", Port: cfg.Health.Port, Setting: "health.port"},
	}
	if cfg.Metrics.Address.IsValid() {
		ports = append(ports, cni.ReservedPort{Protocol: "tcp", Port: cfg.Metrics.Address.Port(), Setting: "metrics.address"})
	}
	return ports
}
