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

	"github.com/kithnet/kith/internal/phrase"
)

// maxNodes is the maximum number of nodes that are tested by default, because the number of connections grows with the
// square of the number of nodes.
const maxNodes = 50

// Prepare creates the test pods and waits for them to start. If the returned Test is not nil, the caller must call its
// Remove method, even after an error.
func Prepare(ctx context.Context, c Cluster, o Options) (*Test, error) {
	t := &Test{cluster: c, options: o}
	agents, err := c.Agents(ctx)
	if err != nil {
		return nil, err
	}
	nodes, skipped, err := c.selectNodes(ctx, o.Nodes, agents)
	if err != nil {
		return nil, err
	}
	if c.Reports != nil {
		if agents, err = c.Reports(ctx, topology{Nodes: nodes}.nodeNames()); err != nil {
			return nil, err
		}
	}
	own, err := c.createNamespace(ctx)
	if err != nil {
		return nil, err
	}
	t.agentsBefore, t.uid = agents, own.UID
	t.topology = topology{Namespace: own.Name, Nodes: nodes, ExternalHosts: o.ExternalHosts, Timeout: o.Timeout, HostPort: 20000 + rand.IntN(10000)}
	heartbeatCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	t.stopHeartbeat = stop
	go c.keepAlive(heartbeatCtx, own.Name)
	removed, err := c.deleteAbandonedNamespaces(ctx, own)
	if len(removed) > 0 {
		o.OnProgress("deleted namespaces left by an earlier test: " + strings.Join(removed, ", "))
	}
	if err != nil {
		return t, err
	}
	o.OnProgress(fmt.Sprintf("starting %s in namespace %s", phrase.Count(2*len(nodes), "pod"), own.Name))
	if err := t.createObjects(ctx); err != nil {
		return t, err
	}
	t.addResult(checkAgentsReady(agents, nodes))
	return t, t.awaitPods(ctx, skipped)
}

// selectNodes returns the nodes to test, and the nodes that are skipped, each with the reason.
func (c Cluster) selectNodes(ctx context.Context, chosen []string, agents []Agent) (nodes []node, skipped []Failure, err error) {
	list, err := c.Core.Nodes().List(ctx, metav1.ListOptions{})
	if err != nil {
		return nil, nil, fmt.Errorf("list nodes: %w", err)
	}
	for _, name := range chosen {
		if !slices.ContainsFunc(agents, func(a Agent) bool { return matchesNodeName(name, a.Node) }) {
			return nil, nil, fmt.Errorf("there is no node %s on which Kith runs", name)
		}
	}
	for _, n := range list.Items {
		has := slices.ContainsFunc(agents, func(a Agent) bool { return a.Node == n.Name })
		if !has || len(chosen) > 0 && !slices.ContainsFunc(chosen, func(name string) bool { return matchesNodeName(name, n.Name) }) {
			continue
		}
		reason := unschedulableReason(n)
		if reason == "" && len(chosen) == 0 && len(nodes) == maxNodes {
			reason = fmt.Sprintf("at most %d nodes are tested unless --node selects them", maxNodes)
		}
		if reason != "" {
			skipped = append(skipped, Failure{From: n.Name, Observed: reason})
			continue
		}
		nodes = append(nodes, node{Name: n.Name, Addresses: internalIPs(n), podCIDRs: n.Spec.PodCIDRs})
	}
	if len(nodes) == 0 {
		return nil, nil, fmt.Errorf("no node is schedulable: %v", skipped)
	}
	return nodes, skipped, nil
}

// matchesNodeName reports whether node matches pattern, in which * matches any text.
func matchesNodeName(pattern, node string) bool {
	matches, _ := path.Match(pattern, node)
	return matches
}

// unschedulableReason explains why a node does not accept pods. It returns "" if it does.
func unschedulableReason(n corev1.Node) string {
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

func internalIPs(n corev1.Node) []netip.Addr {
	var all []netip.Addr
	for _, a := range n.Status.Addresses {
		if address, err := netip.ParseAddr(a.Address); err == nil && a.Type == corev1.NodeInternalIP {
			all = append(all, address)
		}
	}
	return all
}

// createObjects creates all objects of the test except for the NetworkPolicy.
func (t *Test) createObjects(ctx context.Context) error {
	core, namespace := t.cluster.Core, t.topology.Namespace
	for _, name := range t.options.PullSecrets {
		// Ignore a Secret that the user may not read: the image is already on every node that runs an agent.
		if s, err := core.Secrets(t.options.PullNamespace).Get(ctx, name, metav1.GetOptions{}); err == nil {
			copied := &corev1.Secret{ObjectMeta: metav1.ObjectMeta{Name: name}, Type: s.Type, Data: s.Data}
			if _, err := core.Secrets(namespace).Create(ctx, copied, metav1.CreateOptions{}); err != nil {
				return fmt.Errorf("copy Secret %s: %w", name, err)
			}
		}
	}
	if _, err := core.ServiceAccounts(namespace).Create(ctx, newServiceAccount(), metav1.CreateOptions{}); err != nil {
		return fmt.Errorf("create a ServiceAccount: %w", err)
	}
	for _, s := range []struct {
		service   *corev1.Service
		addresses *[]netip.Addr
	}{{newNodePortService(), &t.topology.ServiceIPs}, {newLocalService(), &t.topology.LocalServiceIPs}} {
		created, err := core.Services(namespace).Create(ctx, s.service, metav1.CreateOptions{})
		if err != nil {
			return fmt.Errorf("create Service %s: %w", s.service.Name, err)
		}
		*s.addresses = parseIPs(created.Spec.ClusterIPs)
		if port := int(created.Spec.Ports[0].NodePort); port != 0 {
			t.topology.NodePort = port
		}
	}
	for i := range t.topology.Nodes {
		n := &t.topology.Nodes[i]
		n.OpenPod.Name, n.ClosedPod.Name = fmt.Sprintf("%s-%d", roleOpen, i+1), fmt.Sprintf("%s-%d", roleClosed, i+1)
		for _, pod := range []*corev1.Pod{t.newPod(n.Name, n.OpenPod.Name, roleOpen), t.newPod(n.Name, n.ClosedPod.Name, roleClosed)} {
			if _, err := core.Pods(namespace).Create(ctx, pod, metav1.CreateOptions{}); err != nil {
				return fmt.Errorf("create pod %s for node %s: %w", pod.Name, n.Name, err)
			}
		}
	}
	return nil
}

func parseIPs(texts []string) []netip.Addr {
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
func (t *Test) awaitPods(ctx context.Context, skipped []Failure) error {
	limited, cancel := context.WithTimeout(ctx, max(podStartTimeout, t.topology.Timeout))
	defer cancel()
	podsByName, err := t.watchUntilReadyOrFailed(limited)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if err != nil && limited.Err() == nil {
		return fmt.Errorf("watch the pods: %w", err)
	}
	r := Result{Check: Start, Title: "pods start on each node", Outcome: Passed}
	t.topology.Nodes = slices.DeleteFunc(t.topology.Nodes, func(n node) bool {
		for _, name := range []string{n.OpenPod.Name, n.ClosedPod.Name} {
			if reason := notReadyReason(podsByName[name]); reason != "" {
				r.Failures = append(r.Failures, Failure{From: n.Name, Observed: reason + t.lastWarningEvent(ctx, name)})
				return true
			}
		}
		return false
	})
	t.topology.setPodIPs(podsByName)
	r.Failures = append(r.Failures, t.topology.unusedPodCIDRs()...)
	r.Summary = phrase.Count(len(t.topology.Nodes), "node")
	if len(r.Failures) > 0 {
		r.Outcome, r.NextCommand = Failed, diagnosticCommand(Start)
	}
	t.addResult(r)
	if len(skipped) > 0 {
		t.addResult(Result{Check: Start, Title: "pods on the other nodes", Outcome: NotRun, Summary: phrase.Count(len(skipped), "node"), Failures: skipped})
	}
	if len(t.topology.Nodes) == 0 {
		first := r.Failures[0]
		return fmt.Errorf("no test pod started: %s: %s", first.From, first.Observed)
	}
	return nil
}

// watchUntilReadyOrFailed watches the test pods until each is ready or has failed, or until ctx is done. It returns
// their latest state by name.
func (t *Test) watchUntilReadyOrFailed(ctx context.Context) (map[string]*corev1.Pod, error) {
	podsByName, pods := map[string]*corev1.Pod{}, t.cluster.Core.Pods(t.topology.Namespace)
	for { // list and watch again, because the API server closes watches periodically
		list, err := pods.List(ctx, metav1.ListOptions{})
		if err != nil {
			return podsByName, err
		}
		for i := range list.Items {
			podsByName[list.Items[i].Name] = &list.Items[i]
		}
		changes, err := pods.Watch(ctx, metav1.ListOptions{ResourceVersion: list.ResourceVersion})
		if err != nil {
			return podsByName, err
		}
		for more := true; more; {
			if t.topology.allPodsReadyOrFailed(podsByName) {
				changes.Stop()
				return podsByName, nil
			}
			select {
			case <-ctx.Done():
				changes.Stop()
				return podsByName, ctx.Err()
			case change, open := <-changes.ResultChan():
				if pod, is := change.Object.(*corev1.Pod); is {
					podsByName[pod.Name] = pod
				}
				more = open
			}
		}
	}
}
