package connectivity

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/kithnet/kith/cmd/kith/connectivity/echo"
)

// isolationPolicy returns a NetworkPolicy that allows the closed pods only one port, in both directions. The same pods
// can then show both what it denies and what it allows.
func isolationPolicy() *networkingv1.NetworkPolicy {
	tcp, port := corev1.ProtocolTCP, intstr.FromInt32(echo.OtherPort)
	ports := []networkingv1.NetworkPolicyPort{{Protocol: &tcp, Port: &port}}
	peers := []networkingv1.NetworkPolicyPeer{{PodSelector: &metav1.LabelSelector{MatchLabels: map[string]string{roleLabel: roleOpen}}}}
	return &networkingv1.NetworkPolicy{
		ObjectMeta: metav1.ObjectMeta{Name: roleClosed},
		Spec: networkingv1.NetworkPolicySpec{
			PodSelector: metav1.LabelSelector{MatchLabels: map[string]string{roleLabel: roleClosed}},
			PolicyTypes: []networkingv1.PolicyType{networkingv1.PolicyTypeIngress, networkingv1.PolicyTypeEgress},
			Ingress:     []networkingv1.NetworkPolicyIngressRule{{Ports: ports, From: peers}},
			Egress:      []networkingv1.NetworkPolicyEgressRule{{Ports: ports, To: peers}},
		},
	}
}

// ringConnections returns connections from each node to the next, so that every node enforces the policy for both
// egress and ingress.
func (p Place) ringConnections(port int, kind echo.Kind, ends func(from, to Node) (client, server Pod)) []Way {
	var ways []Way
	for i, from := range p.Nodes {
		to := p.Nodes[(i+1)%len(p.Nodes)]
		client, server := ends(from, to)
		for _, a := range server.Addresses {
			ways = append(ways, Way{
				From: from.Name, To: to.Name, Target: p.whyTarget(server.Name, port, "tcp"), Pod: client.Name,
				Question: p.newRequest(echo.Question{Kind: kind, Network: "tcp"}, a.String(), port),
			})
		}
	}
	return ways
}

// ingressEnds returns the client and server of a connection that the policy checks at ingress. egressEnds does the same
// for egress.
func ingressEnds(from, to Node) (client, server Pod) { return from.Open, to.Closed }
func egressEnds(from, to Node) (client, server Pod)  { return from.Closed, to.Open }

// UnderPolicy returns the checks of new connections that run while the test policy is in force.
func UnderPolicy(p Place) []Check {
	return []Check{
		{Name: Policy, Title: "policy denies ingress", Ways: p.ringConnections(echo.Port, echo.Deny, ingressEnds)},
		{Name: Policy, Title: "policy denies egress", Ways: p.ringConnections(echo.Port, echo.Deny, egressEnds)},
		{Name: Policy, Title: "policy allows matching traffic", Ways: slices.Concat(p.ringConnections(echo.OtherPort, echo.Ask, ingressEnds), p.ringConnections(echo.OtherPort, echo.Ask, egressEnds))},
	}
}

// Held returns the checks of connections that are already open when the test policy is created: those that it must cut,
// and those that it must leave open.
func Held(p Place) (cut, left Check) {
	both := func(port int) []Way {
		return slices.Concat(p.ringConnections(port, echo.Hold, ingressEnds), p.ringConnections(port, echo.Hold, egressEnds))
	}
	return Check{Name: Policy, Title: "policy cuts open connections", Ways: both(echo.Port)},
		Check{Name: Policy, Title: "policy keeps allowed connections open", Ways: both(echo.OtherPort)}
}

// runPolicyChecks opens connections, creates the policy, and checks its effect on both the open connections and new
// ones.
func (t *Test) runPolicyChecks(ctx context.Context) error {
	cut, left := Held(t.topology)
	h := heldConnections{latestReplies: make([]echo.Reply, len(cut.Ways)+len(left.Ways)), changed: make(chan struct{}, 1)}
	for i := range h.latestReplies {
		h.latestReplies[i].Silent = true
	}
	holds, end := context.WithCancel(ctx)
	var clients sync.WaitGroup
	clients.Go(func() { t.sendRequests(holds, slices.Concat(cut.Ways, left.Ways), h.recordReply) })
	defer clients.Wait()
	defer end()
	opened := h.waitUntil(ctx, 2*t.topology.Patience, func(_ int, r echo.Reply) bool { return !r.Silent || r.Error != "" })
	if _, err := t.cluster.Networking.NetworkPolicies(t.topology.Namespace).Create(ctx, isolationPolicy(), metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("create a NetworkPolicy: %w", err)
	}
	t.runChecks(ctx, UnderPolicy(t.topology))
	n := len(cut.Ways)
	// Check the allowed connections only after the others are cut, which shows that every node has the policy.
	h.waitUntil(ctx, t.topology.Patience, func(way int, r echo.Reply) bool { return way >= n || r.Silent })
	now := h.waitUntil(ctx, t.topology.Patience, func(way int, r echo.Reply) bool { return way < n || !r.Silent || opened[way].Silent })
	now = t.topology.evaluateHeldConnections(opened, now, n)
	t.reportChecks(ctx, []Check{cut, left}, [][]echo.Reply{now[:n], now[n:]})
	return nil
}

// evaluateHeldConnections compares the state of the held connections before the policy (opened) and after it (now). The
// policy must cut the first cut connections and leave the others open. Each result has an Error if that did not happen.
func (p Place) evaluateHeldConnections(opened, now []echo.Reply, cut int) []echo.Reply {
	all := make([]echo.Reply, len(now))
	for i := range now {
		switch {
		case opened[i].Silent:
			all[i].Error = "failed to connect before the policy was created: " + opened[i].Error
		case i < cut && !now[i].Silent:
			all[i].Error = fmt.Sprintf("is still open %s after the policy was created", p.Patience)
		case i >= cut && now[i].Silent:
			all[i].Error = "was cut although the policy allows it"
		}
	}
	return all
}

// heldConnections tracks the latest reply for each connection that is held open.
type heldConnections struct {
	mu            sync.Mutex
	latestReplies []echo.Reply
	changed       chan struct{}
}

func (h *heldConnections) recordReply(way int, r echo.Reply) {
	h.mu.Lock()
	h.latestReplies[way] = r
	h.mu.Unlock()
	select {
	case h.changed <- struct{}{}:
	default:
	}
}

// waitUntil waits until good is true for every connection, or for at most limit. It returns the latest replies.
func (h *heldConnections) waitUntil(ctx context.Context, limit time.Duration, good func(way int, r echo.Reply) bool) []echo.Reply {
	end := time.After(limit)
	for {
		h.mu.Lock()
		now := slices.Clone(h.latestReplies)
		h.mu.Unlock()
		bad := false
		for way, r := range now {
			bad = bad || !good(way, r)
		}
		if !bad {
			return now
		}
		select {
		case <-h.changed:
		case <-end:
			return now
		case <-ctx.Done():
			return now
		}
	}
}
