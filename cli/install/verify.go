package install

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/nodepod"
	"github.com/kithnet/kith/cli/status"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/internal/problems"
)

// ErrUnreachableNodes is wrapped by the error of Verify if all other nodes work.
var ErrUnreachableNodes = errors.New("these are unreachable")

// observation is the state of the nodes that should run an agent.
type observation struct {
	waitState
	// reachableNodes lists the nodes that can run pods, and unreachableNodes the others.
	reachableNodes, unreachableNodes []string
	// ready lists the reachable nodes whose Node and agent pod are ready.
	ready []string
	// pendingChecks has a pending check for each pod that may turn out to have no network.
	pendingChecks []status.PendingCheck
	// unrelatedProblems has the errors of kith status that do not fail the verification.
	unrelatedProblems []status.Problem
	// missingFamilies has a warning for each IP family in which some nodes cannot be tested.
	missingFamilies []status.Problem
}

// canRunPods reports whether a node can run pods on the host network. That includes a Node that is NotReady only
// because it has no pod network.
func canRunPods(n *corev1.Node) bool {
	return !cluster.NodeUnreachable(n) && !slices.ContainsFunc(n.Status.Conditions, func(c corev1.NodeCondition) bool {
		return c.Type == corev1.NodeReady && (strings.Contains(c.Message, "container runtime is down") || strings.Contains(c.Message, "shutting down"))
	})
}

// notReadyReason returns "" if the Node is Ready.
func notReadyReason(n *corev1.Node) string {
	for _, c := range n.Status.Conditions {
		if c.Type == corev1.NodeReady && c.Status == corev1.ConditionTrue {
			return ""
		} else if c.Type == corev1.NodeReady {
			return "the Node is NotReady: " + c.Message
		}
	}
	return "the kubelet has not reported the Node's status"
}

// observe returns the pending checks and problems of the given nodes, or of all reachable ones if only is nil.
func (i Installer) observe(ctx context.Context, only []string) (o observation, err error) {
	all, err := i.LinuxNodes(ctx)
	if err != nil {
		return o, err
	}
	agents, err := i.Agents(ctx)
	if err != nil {
		return o, err
	}
	nodes := map[string]*corev1.Node{}
	for j := range all {
		nodes[all[j].Name] = &all[j]
	}
	var query []string
	noPod := sync.OnceValue(func() string { return "there is no agent pod" + i.creationFailure(ctx, cluster.DaemonSetName) })
	for _, a := range agents {
		n := nodes[a.Node]
		if n == nil {
			continue // the Node was deleted
		} else if !canRunPods(n) {
			o.unreachableNodes = append(o.unreachableNodes, a.Node)
			continue
		}
		o.reachableNodes = append(o.reachableNodes, a.Node)
		if a.Pod != nil && cluster.PodReady(a.Pod) && notReadyReason(n) == "" {
			o.ready = append(o.ready, a.Node)
		}
		if only != nil && !slices.Contains(only, a.Node) {
			continue
		}
		if check, ok := kubeletCheck(a, n, noPod); ok {
			o.checks = append(o.checks, check)
		}
		if a.Pod != nil && cluster.NotRunningReason(a.Pod) == "" {
			query = append(query, a.Node)
		}
	}
	o.queriedAgents = len(query)
	return o, i.addReports(ctx, &o, query)
}

// kubeletCheck returns what a node's kubelet reports as missing, except for the errors that status.PendingChecks
// covers. noPod describes a missing agent pod.
func kubeletCheck(a cluster.Agent, n *corev1.Node, noPod func() string) (status.PendingCheck, bool) {
	switch {
	case a.Pod == nil:
		return status.PendingCheck{Kind: status.AgentCheck, Node: a.Node, Detail: noPod()}, true
	case cluster.LacksImage(a.Pod):
		return status.PendingCheck{Kind: status.AgentCheck, Node: a.Node, Detail: describeUnreadyPod(a.Pod), Advice: cluster.MissingImageRemedy}, true
	case !cluster.PodReady(a.Pod):
		return status.PendingCheck{Kind: status.AgentCheck, Node: a.Node, Detail: describeUnreadyPod(a.Pod)}, true
	}
	reason := notReadyReason(n)
	return status.PendingCheck{Kind: status.NodeCheck, Node: a.Node, Detail: reason}, reason != "" && a.NetworkError == ""
}

func (i Installer) addReports(ctx context.Context, o *observation, nodes []string) error {
	if len(nodes) == 0 {
		return nil
	}
	detail := cluster.Full
	if len(o.reachableNodes) > cluster.MaxFullReports {
		detail = cluster.Summarized
	}
	reports, err := i.Reports(ctx, detail, nodes...)
	if err != nil {
		return err
	}
	o.checks = append(o.checks, status.PendingChecks(reports, o.reachableNodes)...)
	found := status.New(reports).Problems
	for _, p := range found {
		if p.Severity == agentapi.SeverityUnknown && p.Code == agentapi.CodePodNotAttached {
			o.pendingChecks = append(o.pendingChecks, status.PendingCheck{Kind: status.NodeCheck, Node: p.Nodes[0], Detail: "the agent is checking the existing pods"})
		}
		if p.Code == problems.CodePodCIDRFamilyMissing {
			o.missingFamilies = append(o.missingFamilies, p)
		}
	}
	i.addErrors(o, found)
	return nil
}

// addErrors adds the errors among found to o. An error that concerns only protection, such as an unconfirmed
// NodeFirewall, is unrelated unless a changed setting can cause it.
func (i Installer) addErrors(o *observation, found []status.Problem) {
	for _, p := range found {
		about, _ := p.NodeName()
		switch {
		case p.Severity != agentapi.SeverityError || slices.Contains(o.unreachableNodes, about):
		case problems.IsNetworkError(p.Problem) || slices.ContainsFunc(i.changes, func(c Change) bool { return c.canCause(p.Code) }):
			o.problems = append(o.problems, p)
		default:
			o.unrelatedProblems = append(o.unrelatedProblems, p)
		}
	}
}

// canCause reports whether the changed key configures the protection that a problem code is about.
func (c Change) canCause(code agentapi.Code) bool {
	switch code {
	case agentapi.CodeNodeTrafficUnencrypted:
		return c.Key == "encryptNodes" || c.Key == "encryptPodsToNodes" || strings.HasPrefix(c.Key, "nodeTraffic.")
	case agentapi.CodeBootRulesOutdated:
		return c.Key == "bootProtection"
	case agentapi.CodePolicyRefused:
		return c.Key == "policy.maxElements"
	}
	return false
}

// verifyBatch waits until the nodes of a batch work at least as well as before their update. It leaves gossip to
// Verify, because pod traffic does not depend on gossip, and nodes with different gossip settings cannot gossip with
// each other.
func (r *rollout) verifyBatch(ctx context.Context, nodes []string, before []status.PendingCheck) error {
	existed, faulty := map[status.PendingCheck]bool{}, map[string]bool{}
	for _, check := range before {
		// An earlier AgentCheck is not carried over: the new agent must be ready even if the old one sent no report.
		if check.Kind != status.AgentCheck && check.Kind != status.GossipCheck {
			existed[status.PendingCheck{Kind: check.Kind, Node: check.Node, Peer: check.Peer}], faulty[check.Node] = true, true
			faulty[check.Peer] = check.Peer != ""
		}
	}
	var last observation
	err := r.await(ctx, func() (_ waitState, err error) {
		last, err = r.observe(ctx, nodes)
		if j := slices.IndexFunc(nodes, func(node string) bool { return slices.Contains(last.unreachableNodes, node) }); j >= 0 {
			return last.waitState, cluster.Permanent(fmt.Errorf("node %s became unreachable after its update", nodes[j]))
		}
		last.checks = slices.DeleteFunc(last.checks, func(check status.PendingCheck) bool {
			if check.Kind == status.TunnelCheck && (r.probePortChanges || r.unverifiedNodes[check.Peer] || check.Peer != "" && !slices.Contains(last.ready, check.Peer)) {
				return true
			}
			return check.Kind == status.GossipCheck || existed[status.PendingCheck{Kind: check.Kind, Node: check.Node, Peer: check.Peer}]
		})
		return last.waitState, err
	})
	if err != nil {
		return err
	}
	// Test pods only where they could have worked before. Prefer a verified node as the other end.
	clients := slices.DeleteFunc(slices.Clone(nodes), func(node string) bool { return faulty[node] && !slices.Contains(last.ready, node) })
	var servers []string
	for _, node := range slices.Concat(r.verifiedNodes, last.ready) {
		if len(servers) == 0 && !faulty[node] && !r.unverifiedNodes[node] && !slices.Contains(nodes, node) && slices.Contains(last.ready, node) {
			servers = []string{node}
		}
	}
	targets := map[string][]string{}
	for _, node := range clients {
		targets[node] = servers
	}
	if _, err := r.checkPods(ctx, targets); err != nil {
		return err
	}
	if _, err := r.verifyNodePaths(ctx, nodes, r.unverifiedNodes); err != nil {
		return err
	}
	r.verifiedNodes = append(r.verifiedNodes, clients...)
	return nil
}

// checkPods runs test pods as nodepod.Runner.CheckConnections does. It returns an error if one of the clients failed,
// and otherwise the reasons for which nodes could not be tested.
func (i Installer) checkPods(ctx context.Context, targets map[string][]string) (untested []status.PendingCheck, err error) {
	current, err := Read(ctx, i.Client)
	if err != nil {
		return nil, err
	}
	runner, err := nodepod.NewRunner(ctx, i.Client, current.Image, i.settleTime(), i.Out)
	if err != nil {
		return nil, err
	}
	errs := runner.CheckConnections(ctx, targets)
	if err := runner.DeletePods(ctx); ctx.Err() != nil {
		return nil, cluster.ErrInterrupted
	} else if err != nil {
		i.Printf("warning: %v", err)
	}
	var failed []status.PendingCheck
	for _, node := range slices.Sorted(maps.Keys(errs)) {
		check := status.PendingCheck{Node: node, Detail: errs[node].Error()}
		if _, isClient := targets[node]; isClient && !errors.Is(errs[node], nodepod.ErrUntested) {
			failed = append(failed, check)
		} else {
			untested = append(untested, check)
		}
	}
	if len(failed) > 0 {
		return nil, fmt.Errorf("the pod network does not work:\n  %s", strings.Join(status.DescribePending(failed), "\n  "))
	}
	return untested, nil
}

// Verify waits until every reachable node is Ready, has a ready agent and exchanges traffic with all others through
// its tunnels, and then tests connections between pods and between nodes. It fails if a node is unreachable, or the
// cluster no longer has the applied settings. If pods could not be tested on some nodes, it prints the reasons and
// returns false.
func (i Installer) Verify(ctx context.Context, applied Settings) (complete bool, err error) {
	i.Printf("Verifying the agents, the Nodes and the tunnels.")
	var last observation
	err = i.await(ctx, func() (_ waitState, err error) {
		if last, err = i.observe(ctx, nil); err == nil && len(last.checks) == 0 {
			err = i.checkAgentsUpdated(ctx, len(last.unreachableNodes))
		}
		last.checks = append(last.checks, last.pendingChecks...)
		for _, p := range last.problems {
			// Do not wait for PodNotAttached to clear, because it lasts until the operator recreates the pod.
			if len(last.checks) == 0 && p.Code != agentapi.CodePodNotAttached {
				last.checks = append(last.checks, status.PendingCheck{Kind: status.NodeCheck, Node: p.Nodes[0], Detail: "kith status reports " + string(p.Code)})
			}
		}
		return last.waitState, err
	})
	if err != nil {
		return false, err
	}
	if len(last.reachableNodes) == 0 {
		return false, errors.New("no reachable Linux node runs Kith, so nothing was verified")
	}
	if len(last.missingFamilies) > 0 {
		status.PrintProblems(i.Out, last.missingFamilies)
		i.Printf("\nPods are tested only in the IP families that their nodes share.")
	}
	i.Printf("Verifying the pod network.")
	untested, err := i.checkPods(ctx, ring(last.reachableNodes))
	if err == nil {
		err = i.verifyAllNodePaths(ctx)
	}
	if err != nil {
		return false, err
	}
	current, err := Read(ctx, i.Client)
	if err == nil {
		err = current.checkHasSettings(applied)
	}
	if err != nil {
		return false, err
	}
	if len(untested) > 0 {
		i.Printf("warning: connections between pods are not verified on\n  %s", strings.Join(status.DescribePending(untested), "\n  "))
	}
	if len(last.unrelatedProblems) > 0 {
		status.PrintProblems(i.Out, last.unrelatedProblems)
		i.Printf("\nwarning: the pod network works, but kith status exits with 1 until the errors above are corrected.")
	}
	if len(last.problems) > 0 {
		status.PrintProblems(i.Out, last.problems)
		return false, errors.New("new pods work, but those above have no network: recreate them, and then run kith status --wait")
	}
	if len(last.unreachableNodes) > 0 {
		return false, fmt.Errorf("the installation works on the %d reachable %s, but %w: %s\n"+
			"Kubernetes updates a node when it returns; then run kith status --wait. If it will not return, delete its Node",
			len(last.reachableNodes), phrase.Plural(len(last.reachableNodes), "node"), ErrUnreachableNodes, output.Abbreviate(last.unreachableNodes))
	}
	return len(untested) == 0, nil
}

// checkAgentsUpdated returns an error while the DaemonSet controller has agents to update, other than those of
// unreachable nodes.
func (i Installer) checkAgentsUpdated(ctx context.Context, unreachable int) error {
	set, err := i.Locate(ctx)
	if err != nil {
		return err
	}
	if s := set.Status; s.ObservedGeneration < set.Generation || int(s.DesiredNumberScheduled-s.UpdatedNumberScheduled) > unreachable {
		return fmt.Errorf("DaemonSet %s/%s: %d of %d pods are up to date", set.Namespace, set.Name, s.UpdatedNumberScheduled, s.DesiredNumberScheduled)
	}
	return nil
}

// ring gives each node the next one as its target. The only node of a cluster is its own target.
func ring(nodes []string) map[string][]string {
	targets := map[string][]string{}
	for j, node := range nodes {
		targets[node] = []string{nodes[(j+1)%len(nodes)]}
	}
	return targets
}
