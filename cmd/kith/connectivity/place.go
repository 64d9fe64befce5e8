package connectivity

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"path"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// maxNodes is the maximum number of nodes that are tested by default, because the number of connections grows with its
// square.
const mostNodes = 50

// Prepare creates the test pods and waits for them to start. If the returned Test is not nil, the caller must call its
// Remove method, even after an error.
func Prepare(ctx context.Context, c Cluster, o Options) (*Test, error) {
	t := &Test{cluster: c, options: o}
	agents, err := c.Agents(ctx)
	if err != nil {
		return nil, err
	}
	nodes, left, err := c.nodes(ctx, o.Nodes, agents)
	if err != nil {
		return nil, err
	}
	own, err := c.makeNamespace(ctx)
	if err != nil {
		return nil, err
	}
	t.before, t.uid = agents, own.UID
	t.place = Place{Namespace: own.Name, Nodes: nodes, Outside: o.Outside, Patience: o.Patience, HostPort: 20000 + rand.IntN(10000)}
	signs, stop := context.WithCancel(context.WithoutCancel(ctx))
	t.silence = stop
	go c.keepAlive(signs, own.Name)
	removed, err := c.removeForgotten(ctx, own)
	if len(removed) > 0 {
		o.Say("deleted namespaces left by an earlier test: " + strings.Join(removed, ", "))
	}
	if err != nil {
		return t, err
	}
	o.Say(fmt.Sprintf("starting %s in namespace %s", count(2*len(nodes), "pod"), own.Name))
	if err := t.makeObjects(ctx); err != nil {
		return t, err
	}
	t.done(ready(agents, nodes))
	return t, t.awaitPods(ctx, left)
}

// selectNodes returns the nodes to test, and the nodes that are skipped, each with the reason.
func (c Cluster) nodes(ctx context.Context, chosen []string, agents []Agent) (nodes []Node, left []Failure, err error) {
	list, err := c.Core.Nodes().List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, nil, fmt.Errorf("list nodes: %w", err)
	}
	for _, name := range chosen {
		if !slices.ContainsFunc(agents, func(a Agent) bool { return named(name, a.Node) }) {
			return nil, nil, fmt.Errorf("there is no node %s on which Kith runs", name)
		}
	}
	for _, n := range list.Items {
		has := slices.ContainsFunc(agents, func(a Agent) bool { return a.Node == n.Name })
		if !has || len(chosen) > 0 && !slices.ContainsFunc(chosen, func(name string) bool { return named(name, n.Name) }) {
			continue
		}
		reason := closed(n)
		if reason == "" && len(chosen) == 0 && len(nodes) == mostNodes {
			reason = fmt.Sprintf("at most %d nodes are tested unless --node selects them", mostNodes)
		}
		if reason != "" {
			left = append(left, Failure{From: n.Name, Seen: reason})
			continue
		}
		nodes = append(nodes, Node{Name: n.Name, Addresses: internal(n)})
	}
	if len(nodes) == 0 {
		return nil, nil, fmt.Errorf("no node is schedulable: %v", left)
	}
	return nodes, left, nil
}

// matchesNodeName reports whether node matches pattern, in which * matches any text.
func named(name, node string) bool {
	matches, _ := path.Match(name, node)
	return matches
}

// unschedulableReason explains why a node does not accept pods. It returns "" if it does.
func closed(n corev1.Node) string {
	if n.Spec.Unschedulable {
		return "is cordoned"
	}
	for _, c := range n.Status.Conditions {
		if c.Type == corev1.NodeReady && c.Status != corev1.ConditionTrue {
			return "is not ready: " + c.Message
		}
	}
	return ""
}

func internal(n corev1.Node) []netip.Addr {
	var all []netip.Addr
	for _, a := range n.Status.Addresses {
		if address, err := netip.ParseAddr(a.Address); err == nil && a.Type == corev1.NodeInternalIP {
			all = append(all, address)
		}
	}
	return all
}

// createObjects creates all objects of the test except for the NetworkPolicy.
func (t *Test) makeObjects(ctx context.Context) error {
	core, namespace := t.cluster.Core, t.place.Namespace
	for _, name := range t.options.PullSecrets {
		// Ignore a Secret that the user may not read: the image is already on every node that runs an agent.
		if s, err := core.Secrets(t.options.PullNamespace).Get(ctx, name, metav1.GetOptions{}); err == nil {
			copied := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Name: name}, Type: s.Type, Data: s.Data}
			if _, err := core.Secrets(namespace).Create(ctx, copied, metav1.CreateOptions{}); err != nil {
				return fmt.Errorf("copy Secret %s: %w", name, err)
			}
		}
	}
	if _, err := core.ServiceAccounts(namespace).Create(ctx, account(), metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("create a ServiceAccount: %w", err)
	}
	for _, s := range []struct {
		service   *corev1.Service
		addresses *[]netip.Addr
	}{{anyService(), &t.place.Service}, {nearService(), &t.place.Near}} {
		made, err := core.Services(namespace).Create(ctx, s.service, metav1.CreateOptions{})
		if err != nil {
			return fmt.Errorf("create Service %s: %w", s.service.Name, err)
		}
		*s.addresses = parse(made.Spec.ClusterIPs)
		if port := int(made.Spec.Ports[0].NodePort); port != 0 {
			t.place.NodePort = port
		}
	}
	for i := range t.place.Nodes {
		n := &t.place.Nodes[i]
		n.Open.Name, n.Closed.Name = fmt.Sprintf("%s-%d", openSide, i+1), fmt.Sprintf("%s-%d", closedSide, i+1)
		for _, pod := range []*corev1.Pod{t.pod(n.Name, n.Open.Name, openSide), t.pod(n.Name, n.Closed.Name, closedSide)} {
			if _, err := core.Pods(namespace).Create(ctx, pod, metav1.CreateOptions{}); err != nil {
				return fmt.Errorf("create pod %s for node %s: %w", pod.Name, n.Name, err)
			}
		}
	}
	return nil
}

func parse(texts []string) []netip.Addr {
	var all []netip.Addr
	for _, text := range texts {
		if a, err := netip.ParseAddr(text); err == nil {
			all = append(all, a)
		}
	}
	return all
}

// awaitPods waits until all pods are ready or have failed. A node whose pods do not start fails the Start check, and is
// excluded from the other checks.
func (t *Test) awaitPods(ctx context.Context, left []Failure) error {
	limited, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()
	now, err := t.settle(limited)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil && limited.Err() == nil {
		return fmt.Errorf("watch the pods: %w", err)
	}
	r := Result{Check: Start, Title: "pods start on each node", Outcome: Passed}
	t.place.Nodes = slices.DeleteFunc(t.place.Nodes, func(n Node) bool {
		for _, name := range []string{n.Open.Name, n.Closed.Name} {
			if reason := obstacle(now[name]); reason != "" {
				r.Failures = append(r.Failures, Failure{From: n.Name, Seen: reason + t.warning(ctx, name)})
				return true
			}
		}
		return false
	})
	t.place.take(now)
	r.Says = count(len(t.place.Nodes), "node")
	if len(r.Failures) > 0 {
		r.Outcome, r.Next = Failed, next(Start)
	}
	t.done(r)
	if len(left) > 0 {
		t.done(Result{Check: Start, Title: "pods on the other nodes", Outcome: NotRun, Says: count(len(left), "node"), Failures: left})
	}
	if len(t.place.Nodes) == 0 {
		first := r.Failures[0]
		return fmt.Errorf("no test pod started: %s: %s", first.From, first.Seen)
	}
	return nil
}

// watchUntilSettled returns the pods by name once all are ready or have failed, or their latest state when ctx is done.
func (t *Test) settle(ctx context.Context) (map[string]*corev1.Pod, error) {
	now, pods := map[string]*corev1.Pod{}, t.cluster.Core.Pods(t.place.Namespace)
	for { // list and watch again, because the API server closes watches periodically
		list, err := pods.List(ctx, metav1.ListOptions{})
		if err != nil {
			return now, err
		}
		for i := range list.Items {
			now[list.Items[i].Name] = &list.Items[i]
		}
		changes, err := pods.Watch(ctx, metav1.ListOptions{ResourceVersion: list.ResourceVersion})
		if err != nil {
			return now, err
		}
		for more := true; more; {
			if t.place.settled(now) {
				changes.Stop()
				return now, nil
			}
			select {
			case <-ctx.Done():
				changes.Stop()
				return now, ctx.Err()
			case change, open := <-changes.ResultChan():
				if pod, is := change.Object.(*corev1.Pod); is {
					now[pod.Name] = pod
				}
				more = open
			}
		}
	}
}
