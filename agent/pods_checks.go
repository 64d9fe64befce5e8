package agent

import (
	"context"
	"net/netip"
	"slices"
	"strings"
	"time"

	"k8s.io/client-go/tools/cache"

	"github.com/kithnet/kith/agent/hostport"
	"github.com/kithnet/kith/agent/localpod"
	"github.com/kithnet/kith/agent/neighborproxy"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/internal/task"
)

const (
	// minPodPassInterval is the minimum time between two passes over the node's pods, so that a burst of changes
	// triggers only one pass.
	minPodPassInterval = 500 * time.Millisecond
	podPassRetryDelay  = 5 * time.Second
	// legacyHostPortInterval is the time between checks of host ports whose rules are in iptables-legacy.
	legacyHostPortInterval = 10 * time.Second
)

// lastCheckProblems returns the problems that checkPods found in its last pass.
func (pc *podComponent) lastCheckProblems() []agentapi.Problem {
	problems, _ := pc.checkProblems.Load().([]agentapi.Problem)
	return problems
}

// checkPods compares this node's pods in the API with their attachments after each change. It records the problems that
// it finds, and restores missing NAT rules of host ports.
func (pc *podComponent) checkPods(ctx context.Context) error {
	if !cache.WaitForCacheSync(ctx.Done(), pc.podWatch.HasSynced) {
		return nil
	}
	var checker localpod.Checker
	return pc.runOnPodChange(ctx, pc.hostFirewalls.Changed(), func() time.Time {
		node := localpod.Node{Pods: pc.podWatch.List(), Attachments: pc.ipam.List(), CIDRs: pc.podCIDRs(), ReservedPorts: ReservedPorts(pc.cfg)}
		found, next := checker.Check(node, time.Now())
		restored, needsPolling, err := hostport.Sync(node.PortForwards())
		if err != nil {
			next = time.Now().Add(podPassRetryDelay)
			found = append(found, problems.WithDefaults(agentapi.Problem{Code: agentapi.CodeHostPortsNotRestored, Detail: err.Error()}))
		} else if restored > 0 {
			pc.log.Info("restored missing NAT rules of host ports", "ports", restored)
		}
		if needsPolling && next.IsZero() {
			next = time.Now().Add(legacyHostPortInterval)
		}
		for _, p := range found {
			if !slices.Contains(pc.lastCheckProblems(), p) {
				pc.log.Warn("pod check found a problem", "code", p.Code, "problem", p.String())
			}
		}
		pc.checkProblems.Store(found)
		return next
	})
}

// runNeighborProxy replies to the ARP and NDP requests of virtual machines that are bridged to a pod's interface. It
// does not need the API server.
func (pc *podComponent) runNeighborProxy(ctx context.Context) error {
	var responder neighborproxy.Responder
	defer responder.Close()
	return pc.runOnPodChange(ctx, nil, func() time.Time {
		if err := responder.Sync(pc.ipam.List()); err != nil {
			pc.log.Warn("cannot answer ARP and NDP for the pods' next hop; only bridged virtual machines need this", "error", err)
		}
		return time.Time{}
	})
}

// runOnPodChange calls pass once immediately, and again after each pod change or signal on extraTrigger. If pass
// returns a nonzero time, pass is also called again at that time.
func (pc *podComponent) runOnPodChange(ctx context.Context, extraTrigger <-chan struct{}, pass func() time.Time) error {
	changed := pc.changed.Subscribe()
	for ctx.Err() == nil {
		var due <-chan time.Time
		if next := pass(); !next.IsZero() {
			due = time.After(time.Until(next))
		}
		select {
		case <-ctx.Done():
		case <-changed:
		case <-extraTrigger:
		case <-due:
		}
		task.Sleep(ctx, minPodPassInterval)
	}
	return nil
}

func (pc *podComponent) podCIDRs() []netip.Prefix {
	self, _ := pc.validatedNodes.Get(pc.node)
	return self.PodCIDRs
}

// hostPortsOf returns the host ports in the spec of a pod whose ADD has no port mappings. Only CRI-O omits the mappings
// that a pod has, so no other runtime's ADD needs the spec.
func (pc *podComponent) hostPortsOf(ctx context.Context, pod cni.Pod) ([]cni.HostPort, error) {
	if !strings.HasPrefix(pc.runtime(), "cri-o://") {
		return nil, nil
	}
	return pc.podWatch.HostPorts(ctx, pod)
}

// ReservedPorts returns the host ports that an agent with the given configuration uses, and that pods may not take.
func ReservedPorts(cfg config.Config) cni.ReservedPorts {
	ports := cni.ReservedPorts{
		{Protocol: "udp", Port: cfg.WireGuard.Port, ConfigKey: "wireguard.port"},
		{Protocol: "udp", Port: cfg.WireGuard.Port + 1, ConfigKey: "wireguard.port"}, // the second WireGuard device
		{Protocol: "udp", Port: cfg.Gossip.Port, ConfigKey: "gossip.port"},
		{Protocol: "tcp", Port: cfg.Gossip.Port, ConfigKey: "gossip.port"},
		{Protocol: "udp", Port: cfg.Probe.Port, ConfigKey: "probe.port"},
		{Protocol: "udp", Port: cfg.Announce.Port, ConfigKey: "announce.port"},
		{Protocol: "tcp", Port: cfg.Health.Port, ConfigKey: "health.port"},
	}
	if cfg.Metrics.Address.IsValid() {
		ports = append(ports, cni.ReservedPort{Protocol: "tcp", Port: cfg.Metrics.Address.Port(), ConfigKey: "metrics.address"})
	}
	return ports
}
