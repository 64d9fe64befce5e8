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

// isolationPolicy returns a NetworkPolicy that isolates the pods labeled roleClosed, and allows them only
// echo.OtherPort, for ingress and egress. The same pods can then be used to test both denied and allowed connections.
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

// ringConnections returns connections from each node to the next one in a ring, so that every node is tested as both
// client and server. pickPods chooses the client and the server pod for a pair of nodes.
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

// ingressClientAndServer picks the pods of a connection whose server is isolated, so that the policy's ingress rules
// apply. egressClientAndServer picks an isolated client, so that the egress rules apply.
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

// Held returns two checks of connections that are established before the test policy is created. The policy must break
// the connections of mustBreak, and must not affect those of mustSurvive.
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
	// Wait for the denied connections to break first, because that shows that every node has applied the policy. Only
	// then is it meaningful to check that the allowed connections still work.
	h.waitUntil(ctx, t.topology.Patience, func(way int, r echo.Reply) bool { return way >= n || r.Silent })
	now := h.waitUntil(ctx, t.topology.Patience, func(way int, r echo.Reply) bool { return way < n || !r.Silent || opened[way].Silent })
	now = t.topology.evaluateHeldConnections(opened, now, n)
	t.reportChecks(ctx, []Check{cut, left}, [][]echo.Reply{now[:n], now[n:]})
	return nil
}

// evaluateEstablishedConnections compares the state of the established connections before and after the policy was
// created. The first deniedCount connections must have broken, and the others must still work. Each result has an Error
// if its connection behaved otherwise.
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

// establishedConnections tracks the latest reply for each connection that is kept open while the policy is created.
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

// waitUntil waits until isDone is true for every connection, or for at most limit. It returns the latest replies.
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
