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

	"github.com/kithnet/kith/internal/echo"
	"github.com/kithnet/kith/internal/task"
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
func (t topology) ringConnections(port int, kind echo.Kind, pickPods func(from, to node) (client, server pod)) []connection {
	var connections []connection
	for i, from := range t.Nodes {
		to := t.Nodes[(i+1)%len(t.Nodes)]
		client, server := pickPods(from, to)
		for _, a := range destinationsFor(client, server.Addresses) {
			connections = append(connections, connection{
				From: from.Name, To: to.Name, Target: t.whyTarget(server.Name, port, "tcp"), Pod: client.Name,
				Request: t.newRequest(echo.Request{Kind: kind, Network: "tcp"}, a.String(), port),
			})
		}
	}
	return connections
}

// ingressClientAndServer picks the pods of a connection whose server is isolated, so that the policy's ingress rules
// apply. egressClientAndServer picks an isolated client, so that the egress rules apply.
func ingressClientAndServer(from, to node) (client, server pod) { return from.OpenPod, to.ClosedPod }
func egressClientAndServer(from, to node) (client, server pod)  { return from.ClosedPod, to.OpenPod }

// policyChecks returns the checks of new connections that run while the test policy is in force.
func policyChecks(t topology) []check {
	return []check{
		{Name: Policy, Title: "policy denies ingress", Connections: t.ringConnections(echo.Port, echo.ExpectBlocked, ingressClientAndServer)},
		{Name: Policy, Title: "policy denies egress", Connections: t.ringConnections(echo.Port, echo.ExpectBlocked, egressClientAndServer)},
		{Name: Policy, Title: "policy allows matching traffic", Connections: slices.Concat(t.ringConnections(echo.OtherPort, echo.ExpectResponse, ingressClientAndServer), t.ringConnections(echo.OtherPort, echo.ExpectResponse, egressClientAndServer))},
	}
}

// establishedChecks returns two checks of connections that are established before the test policy is created. The
// policy must break the connections of mustBreak, and must not affect those of mustSurvive.
func establishedChecks(t topology) (mustBreak, mustSurvive check) {
	both := func(port int) []connection {
		return slices.Concat(t.ringConnections(port, echo.HoldOpen, ingressClientAndServer), t.ringConnections(port, echo.HoldOpen, egressClientAndServer))
	}
	return check{Name: Policy, Title: "policy cuts open connections", Connections: both(echo.Port)},
		check{Name: Policy, Title: "policy keeps allowed connections open", Connections: both(echo.OtherPort)}
}

// runPolicyChecks opens connections, creates the policy, and checks its effect on both the open connections and new
// ones.
func (t *Test) runPolicyChecks(ctx context.Context) error {
	mustBreak, mustSurvive := establishedChecks(t.topology)
	established := establishedConnections{latestReplies: make([]echo.Reply, len(mustBreak.Connections)+len(mustSurvive.Connections)), changed: make(chan struct{}, 1)}
	for i := range established.latestReplies {
		established.latestReplies[i].Unresponsive = true
	}
	clientsCtx, stopClients := context.WithCancel(ctx)
	var clients sync.WaitGroup
	clients.Go(func() {
		t.sendRequests(clientsCtx, slices.Concat(mustBreak.Connections, mustSurvive.Connections), established.recordReply)
	})
	defer clients.Wait()
	defer stopClients()
	opened := established.waitUntil(ctx, 2*t.topology.Timeout, func(_ int, r echo.Reply) bool { return !r.Unresponsive || r.Error != "" })
	if _, err := t.cluster.Networking.NetworkPolicies(t.topology.Namespace).Create(ctx, isolationPolicy(), metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("create a NetworkPolicy: %w", err)
	}
	t.runChecks(ctx, policyChecks(t.topology))
	n := len(mustBreak.Connections)
	// Wait for the denied connections to break first, because that shows that every node has applied the policy. Only
	// then is it meaningful to check that the allowed connections still work.
	established.waitUntil(ctx, t.topology.Timeout, func(index int, r echo.Reply) bool { return index >= n || r.Unresponsive })
	latest := established.waitUntil(ctx, t.topology.Timeout, func(index int, r echo.Reply) bool { return index < n || !r.Unresponsive || opened[index].Unresponsive })
	latest = t.topology.evaluateEstablishedConnections(opened, latest, n)
	t.reportChecks(ctx, []check{mustBreak, mustSurvive}, [][]echo.Reply{latest[:n], latest[n:]})
	return nil
}

// evaluateEstablishedConnections compares the state of the established connections before and after the policy was
// created. The first deniedCount connections must have broken, and the others must still work. Each result has an Error
// if its connection behaved otherwise.
func (t topology) evaluateEstablishedConnections(before, after []echo.Reply, deniedCount int) []echo.Reply {
	all := make([]echo.Reply, len(after))
	for i := range after {
		switch {
		case before[i].Unresponsive:
			all[i].Error = "failed to connect before the policy was created: " + before[i].Error
		case i < deniedCount && !after[i].Unresponsive:
			all[i].Error = fmt.Sprintf("is still open %s after the policy was created", t.Timeout)
		case i >= deniedCount && after[i].Unresponsive:
			all[i].Error = "was cut although the policy allows it"
		}
	}
	return all
}

// establishedConnections tracks the latest reply for each connection that is kept open while the policy is created.
type establishedConnections struct {
	mu            sync.Mutex
	latestReplies []echo.Reply
	changed       chan struct{}
}

func (established *establishedConnections) recordReply(index int, r echo.Reply) {
	established.mu.Lock()
	established.latestReplies[index] = r
	established.mu.Unlock()
	task.Wake(established.changed)
}

// waitUntil waits until isDone is true for every connection, or for at most limit. It returns the latest replies.
func (established *establishedConnections) waitUntil(ctx context.Context, limit time.Duration, isDone func(index int, r echo.Reply) bool) []echo.Reply {
	end := time.After(limit)
	for {
		established.mu.Lock()
		latest := slices.Clone(established.latestReplies)
		established.mu.Unlock()
		pending := false
		for index, r := range latest {
			pending = pending || !isDone(index, r)
		}
		if !pending {
			return latest
		}
		select {
		case <-established.changed:
		case <-end:
			return latest
		case <-ctx.Done():
			return latest
		}
	}
}
