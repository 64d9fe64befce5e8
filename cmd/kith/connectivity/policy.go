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
func closedPolicy() *networkingv1.NetworkPolicy {
	tcp, port := corev1.ProtocolTCP, intstr.FromInt32(echo.OtherPort)
	ports := []networkingv1.NetworkPolicyPort{{Protocol: &tcp, Port: &port}}
	peers := []networkingv1.NetworkPolicyPeer{{PodSelector: &metav1.LabelSelector{MatchLabels: map[string]string{sideLabel: openSide}}}}
	return &networkingv1.NetworkPolicy{
		ObjectMeta: metav1.ObjectMeta{Name: closedSide},
		Spec: networkingv1.NetworkPolicySpec{
			PodSelector: metav1.LabelSelector{MatchLabels: map[string]string{sideLabel: closedSide}},
			PolicyTypes: []networkingv1.PolicyType{networkingv1.PolicyTypeIngress, networkingv1.PolicyTypeEgress},
			Ingress:     []networkingv1.NetworkPolicyIngressRule{{Ports: ports, From: peers}},
			Egress:      []networkingv1.NetworkPolicyEgressRule{{Ports: ports, To: peers}},
		},
	}
}

// ringConnections returns connections from each node to the next, so that every node enforces the policy for both
// egress and ingress.
func (p Place) ring(port int, kind echo.Kind, ends func(from, to Node) (asks, answers Pod)) []Way {
	var ways []Way
	for i, from := range p.Nodes {
		to := p.Nodes[(i+1)%len(p.Nodes)]
		asks, answers := ends(from, to)
		for _, a := range answers.Addresses {
			ways = append(ways, Way{
				From: from.Name, To: to.Name, Target: p.target(answers.Name, port, "tcp"), Pod: asks.Name,
				Question: p.question(echo.Question{Kind: kind, Network: "tcp"}, a.String(), port),
			})
		}
	}
	return ways
}

// ingressEnds returns the client and server of a connection that the policy checks at ingress. egressEnds does the same
// for egress.
func receives(from, to Node) (asks, answers Pod) { return from.Open, to.Closed }
func sends(from, to Node) (asks, answers Pod)    { return from.Closed, to.Open }

// UnderPolicy returns the checks of new connections that run while the test policy is in force.
func UnderPolicy(p Place) []Check {
	return []Check{
		{Name: Policy, Title: "policy denies ingress", Ways: p.ring(echo.Port, echo.Deny, receives)},
		{Name: Policy, Title: "policy denies egress", Ways: p.ring(echo.Port, echo.Deny, sends)},
		{Name: Policy, Title: "policy allows matching traffic", Ways: slices.Concat(p.ring(echo.OtherPort, echo.Ask, receives), p.ring(echo.OtherPort, echo.Ask, sends))},
	}
}

// Held returns the checks of connections that are already open when the test policy is created: those that it must cut,
// and those that it must leave open.
func Held(p Place) (cut, left Check) {
	both := func(port int) []Way {
		return slices.Concat(p.ring(port, echo.Hold, receives), p.ring(port, echo.Hold, sends))
	}
	return Check{Name: Policy, Title: "policy cuts open connections", Ways: both(echo.Port)},
		Check{Name: Policy, Title: "policy keeps allowed connections open", Ways: both(echo.OtherPort)}
}

// runPolicyChecks opens connections, creates the policy, and checks its effect on both the open connections and new
// ones.
func (t *Test) underPolicy(ctx context.Context) error {
	cut, left := Held(t.place)
	h := holding{last: make([]echo.Reply, len(cut.Ways)+len(left.Ways)), changed: make(chan struct{}, 1)}
	for i := range h.last {
		h.last[i].Silent = true
	}
	holds, end := context.WithCancel(ctx)
	var asked sync.WaitGroup
	asked.Go(func() { t.ask(holds, slices.Concat(cut.Ways, left.Ways), h.hear) })
	defer asked.Wait()
	defer end()
	opened := h.until(ctx, 2*t.place.Patience, func(_ int, r echo.Reply) bool { return !r.Silent || r.Error != "" })
	if _, err := t.cluster.Networking.NetworkPolicies(t.place.Namespace).Create(ctx, closedPolicy(), metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("create a NetworkPolicy: %w", err)
	}
	t.run(ctx, UnderPolicy(t.place))
	n := len(cut.Ways)
	// Check the allowed connections only after the others are cut, which shows that every node has the policy.
	h.until(ctx, t.place.Patience, func(way int, r echo.Reply) bool { return way >= n || r.Silent })
	now := h.until(ctx, t.place.Patience, func(way int, r echo.Reply) bool { return way < n || !r.Silent || opened[way].Silent })
	now = t.place.fates(opened, now, n)
	t.report(ctx, []Check{cut, left}, [][]echo.Reply{now[:n], now[n:]})
	return nil
}

// evaluateHeldConnections compares the state of the held connections before the policy (opened) and after it (now). The
// policy must cut the first cut connections and leave the others open. Each result has an Error if that did not happen.
func (p Place) fates(opened, now []echo.Reply, cut int) []echo.Reply {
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
type holding struct {
	mu      sync.Mutex
	last    []echo.Reply
	changed chan struct{}
}

func (h *holding) hear(way int, r echo.Reply) {
	h.mu.Lock()
	h.last[way] = r
	h.mu.Unlock()
	select {
	case h.changed <- struct{}{}:
	default:
	}
}

// waitUntil waits until good is true for every connection, or for at most limit. It returns the latest replies.
func (h *holding) until(ctx context.Context, limit time.Duration, good func(way int, r echo.Reply) bool) []echo.Reply {
	end := time.After(limit)
	for {
		h.mu.Lock()
		now := slices.Clone(h.last)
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
