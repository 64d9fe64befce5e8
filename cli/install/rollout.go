package install

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/nodepod"
	"github.com/kithnet/kith/cli/status"
)

const (
	// rolloutAnnotation marks a DaemonSet whose OnDelete strategy the CLI has set.
	rolloutAnnotation = "kith.network/rollout"
	unfinishedMark    = "unfinished"
	// batchPercent is the share of nodes that are updated together after the first one, as with the chart's default.
	batchPercent = 10
)

// rollout replaces the pods of Kith's DaemonSets in batches, and verifies each batch before it starts the next.
//
// The DaemonSet controller cannot do that: it proceeds as soon as a pod is ready, even without tunnels, and one dead
// node uses up a small cluster's maxUnavailable forever.
type rollout struct {
	Installer
	checkpoint *checkpoint
	// daemonSets lists the DaemonSets in the order in which a node's pods are replaced. The standby wireguard-go comes
	// first, so that one of the node's two processes always serves the tunnels.
	daemonSets []string
	// resumed is true if the checkpoint is that of an earlier command.
	resumed bool
	// rollingBack is true if the DaemonSets are those of the checkpoint. Batches are then not verified.
	rollingBack bool
	// probePortChanges is true if probe.port changes, so that updated nodes cannot probe the others.
	probePortChanges bool

	// revisions holds the hash of each DaemonSet's current ControllerRevision.
	revisions map[string]string
	template  corev1.PodTemplateSpec // of the agents
	// changedNodes holds the nodes that may run the change, and verifiedNodes those on which it was seen to work.
	changedNodes  map[string]bool
	verifiedNodes []string
	// unverifiedNodes holds the nodes that an earlier attempt has reached and may have broken, until this rollout updates
	// each.
	unverifiedNodes map[string]bool
}

// StoppedError means that a change did not reach all nodes. The others keep the previous settings.
type StoppedError struct {
	// ChangedNodes lists the nodes that may run the change.
	ChangedNodes []string
	cause        error
}

func (e *StoppedError) Error() string {
	if len(e.ChangedNodes) == 0 {
		return fmt.Sprintf("%v\nNo agent was replaced.", e.cause)
	}
	return fmt.Sprintf("%v\nThe change was stopped. It has reached %s; the other nodes keep their settings.", e.cause, output.Abbreviate(e.ChangedNodes))
}

func (e *StoppedError) Unwrap() error { return e.cause }

// begin stores a checkpoint, unless an unfinished change has one, and stops the controller's rolling updates.
func (r *rollout) begin(ctx context.Context, current Installation) (err error) {
	if r.checkpoint, err = r.readCheckpoint(ctx, current); err != nil {
		return err
	}
	if r.resumed = r.checkpoint != nil; !r.resumed {
		if r.checkpoint, err = r.saveCheckpoint(ctx, current); err != nil {
			return err
		}
	}
	return r.setStrategy(ctx, cluster.DaemonSetName, appsv1.OnDeleteDaemonSetStrategyType, unfinishedMark)
}

// pauseController gives a rendered DaemonSet the strategy and the annotation of an unfinished change.
func pauseController(set *unstructured.Unstructured) error {
	return errors.Join(
		unstructured.SetNestedField(set.Object, string(appsv1.OnDeleteDaemonSetStrategyType), "spec", "updateStrategy", "type"),
		unstructured.SetNestedField(set.Object, unfinishedMark, "metadata", "annotations", rolloutAnnotation),
	)
}

// setStrategy sets a DaemonSet's update strategy and its rolloutAnnotation, which a nil mark removes.
func (r *rollout) setStrategy(ctx context.Context, name string, strategy appsv1.DaemonSetUpdateStrategyType, mark any) error {
	patch, err := json.Marshal(map[string]any{
		"metadata": map[string]any{"annotations": map[string]any{rolloutAnnotation: mark}},
		"spec":     map[string]any{"updateStrategy": map[string]any{"type": strategy}},
	})
	if err == nil {
		err = r.Retry(ctx, func() error {
			_, err := r.API.AppsV1().DaemonSets(Namespace).Patch(ctx, name, types.MergePatchType, patch, metav1.PatchOptions{FieldManager: restoreManager})
			return ignoreNotFound(err)
		})
	}
	if err != nil {
		return fmt.Errorf("set the update strategy of DaemonSet %s/%s to %s: %w", Namespace, name, strategy, err)
	}
	return nil
}

// stop restores the checkpoint after a failure or an interrupt, and returns a *StoppedError.
func (r *rollout) stop(ctx context.Context, cause error) error {
	if errors.Is(context.Cause(ctx), cluster.ErrLockLost) {
		return cause // the objects belong to the other command now
	}
	ctx = context.WithoutCancel(ctx)
	if err := r.restore(ctx, r.checkpoint); err != nil {
		return fmt.Errorf("%w\nThe change is unfinished, and a node that restarts may receive it: %w\nTo go back, run: kith install --rollback", cause, err)
	}
	agents, err := r.Agents(ctx)
	changed := map[string]bool{}
	maps.Copy(changed, r.changedNodes)
	for _, a := range agents {
		if r.isTouched(a) {
			changed[a.Node] = true
		}
	}
	if len(changed) == 0 && err == nil {
		r.daemonSets = slices.Sorted(maps.Keys(r.checkpoint.Templates))
		cause = errors.Join(cause, r.finish(ctx))
	}
	return &StoppedError{ChangedNodes: slices.Sorted(maps.Keys(changed)), cause: cause}
}

// finish hands the DaemonSets back to their controller, which updates the skipped nodes when they return.
func (r *rollout) finish(ctx context.Context) error {
	if !slices.Contains(r.daemonSets, wireGuardDaemonSet) {
		if err := r.Retry(ctx, func() error {
			return ignoreNotFound(r.API.AppsV1().DaemonSets(Namespace).Delete(ctx, wireGuardDaemonSet, metav1.DeleteOptions{}))
		}); err != nil {
			return fmt.Errorf("delete DaemonSet %s/%s: %w", Namespace, wireGuardDaemonSet, err)
		}
	}
	// Reset the agents' DaemonSet last, because its annotation marks the whole change as unfinished.
	for _, name := range []string{wireGuardDaemonSet, cluster.DaemonSetName} {
		if err := r.setStrategy(ctx, name, appsv1.RollingUpdateDaemonSetStrategyType, nil); err != nil {
			return err
		}
	}
	return r.deleteCheckpoint(ctx)
}

// isTouched reports whether a node's agent has started since the checkpoint.
func (r *rollout) isTouched(a cluster.Agent) bool {
	return a.Pod != nil && agentInstance(a.Pod) != r.checkpoint.Agents[a.Node]
}

func (r *rollout) run(ctx context.Context) error {
	r.changedNodes, r.unverifiedNodes = map[string]bool{}, map[string]bool{}
	if err := r.Retry(ctx, func() error { return r.readRevisions(ctx) }); err != nil {
		return err
	}
	var batches []batch
	if err := r.Retry(ctx, func() (err error) { batches, err = r.plan(ctx); return err }); err != nil {
		return err
	}
	for n, b := range batches {
		r.Printf("Updating %s (step %d of %d).", output.Abbreviate(b.nodes), n+1, len(batches))
		if err := r.update(ctx, b); err != nil {
			return err
		}
	}
	return nil
}

// readRevisions reads the current revision of each DaemonSet. It fails until the DaemonSet controller has recorded the
// current templates. The error is permanent if admission refuses the new pods.
func (r *rollout) readRevisions(ctx context.Context) error {
	r.revisions = map[string]string{}
	for _, name := range r.daemonSets {
		set, err := r.API.AppsV1().DaemonSets(Namespace).Get(ctx, name, metav1.GetOptions{})
		if err != nil {
			return err
		}
		if set.Status.ObservedGeneration < set.Generation {
			return fmt.Errorf("the DaemonSet controller has not processed %s/%s: check kube-controller-manager", Namespace, name)
		}
		if !r.rollingBack && !r.SkipPreflight {
			if err := r.checkPodAdmitted(ctx, set); err != nil {
				return cluster.Permanent(err)
			}
		}
		all, err := r.API.AppsV1().ControllerRevisions(Namespace).List(ctx, metav1.ListOptions{LabelSelector: nameLabel + "=" + name})
		if err != nil {
			return err
		}
		latest := int64(-1)
		for _, revision := range all.Items {
			if metav1.IsControlledBy(&revision, set) && revision.Revision > latest {
				latest, r.revisions[name] = revision.Revision, revision.Labels[appsv1.DefaultDaemonSetUniqueLabelKey]
			}
		}
		if name == cluster.DaemonSetName {
			r.template = set.Spec.Template
		}
	}
	return nil
}

// isOutdated reports whether a pod does not run the current template with the current configuration.
func (r *rollout) isOutdated(pod *corev1.Pod) bool {
	name := pod.Labels[nameLabel]
	return pod.Labels[appsv1.DefaultDaemonSetUniqueLabelKey] != r.revisions[name] ||
		r.resumed && name == cluster.DaemonSetName && agentInstance(pod) != r.checkpoint.Agents[pod.Spec.NodeName]
}

// batch is a set of nodes that are updated together.
type batch struct {
	nodes []string
	// verify is false if a failure of the nodes says nothing about the change.
	verify bool
	// isRetry is true for nodes that an earlier attempt has reached. Their faults may be due to that attempt, and so do
	// not count as having existed before.
	isRetry bool
}

func (r *rollout) plan(ctx context.Context) ([]batch, error) {
	nodes, err := r.LinuxNodes(ctx)
	if err != nil {
		return nil, err
	}
	pods, err := r.KithPods(ctx, nameLabel+" in ("+strings.Join(r.daemonSets, ",")+")")
	if err != nil {
		return nil, err
	}
	outdated, agents := map[string]bool{}, map[string]cluster.Agent{}
	for _, p := range pods {
		node := p.Spec.NodeName
		outdated[node] = outdated[node] || r.isOutdated(&p)
		if p.Labels[nameLabel] == cluster.DaemonSetName {
			agents[node] = cluster.Agent{Node: node, Pod: &p}
		}
	}
	// Update control plane nodes last, so that a bad change does not take the API server with it.
	slices.SortStableFunc(nodes, func(a, b corev1.Node) int { return cmp.Compare(controlPlaneRank(a), controlPlaneRank(b)) })
	var touched, unready, healthy []string
	for _, n := range nodes {
		switch a := agents[n.Name]; {
		case !outdated[n.Name] || !canRunPods(&n):
		case r.resumed && r.isTouched(a):
			touched, r.unverifiedNodes[n.Name] = append(touched, n.Name), true
		case a.Pod == nil || !cluster.PodReady(a.Pod):
			unready = append(unready, n.Name)
		default:
			healthy = append(healthy, n.Name)
		}
	}
	return r.divide(touched, unready, healthy, (len(agents)*batchPercent+99)/100), nil
}

// divide groups the nodes to update into batches of at most size nodes. The first verified batch has one node.
func (r *rollout) divide(touched, unready, healthy []string, size int) (batches []batch) {
	if r.AllAtOnce {
		touched, unready, healthy = nil, slices.Concat(touched, unready, healthy), nil
	}
	if len(unready) > 0 {
		batches = append(batches, batch{nodes: unready})
	}
	limit := 1
	for group, nodes := range [][]string{touched, healthy} {
		for len(nodes) > 0 {
			n := min(limit, len(nodes))
			batches = append(batches, batch{nodes: nodes[:n], verify: !r.rollingBack, isRetry: group == 0})
			nodes, limit = nodes[n:], max(size, 1)
		}
	}
	return batches
}

func controlPlaneRank(n corev1.Node) int {
	if _, ok := n.Labels["node-role.kubernetes.io/control-plane"]; ok {
		return 1
	}
	return 0
}

// update replaces the pods of one batch, and verifies that nothing stopped working there.
func (r *rollout) update(ctx context.Context, b batch) error {
	nodes, err := r.prepare(ctx, b)
	if err != nil || len(nodes) == 0 {
		return err
	}
	var before []status.PendingCheck
	if b.verify && !b.isRetry {
		if err := r.Retry(ctx, func() error {
			state, err := r.observe(ctx, nodes)
			before = state.checks
			return err
		}); err != nil {
			return err
		}
	}
	for _, node := range nodes {
		r.changedNodes[node], r.unverifiedNodes[node] = true, false
	}
	b.nodes = nodes
	for _, name := range r.daemonSets {
		if err := r.replacePods(ctx, name, b); err != nil {
			return err
		}
	}
	if !b.verify {
		return nil
	}
	return r.verifyBatch(ctx, nodes, before)
}

// prepare runs the new template's install-cni container beside the running agents, and returns the nodes that are
// still reachable. A missing image or a configuration that it rejects thus fails before an agent is stopped.
func (r *rollout) prepare(ctx context.Context, b batch) ([]string, error) {
	if r.rollingBack {
		return b.nodes, nil
	}
	runner, err := nodepod.NewRunner(ctx, r.Client, nodepod.Image{}, r.StepTimeout, r.Out)
	if err != nil {
		return nil, err
	}
	errs := nodepod.OnEachNode(b.nodes, func(node string) error {
		spec := r.template.Spec.DeepCopy()
		spec.Containers, spec.InitContainers = spec.InitContainers[:1], nil
		spec.NodeName = node
		// The pod has no priority class, because a full node would evict other pods for a critical one.
		spec.PriorityClassName = ""
		return runner.RunToCompletion(ctx, "pre-upgrade", *spec)
	})
	failed := runner.DeletePods(ctx)
	for _, node := range slices.Sorted(maps.Keys(errs)) {
		switch err := errs[node]; {
		case errors.Is(err, nodepod.ErrNodeUnreachable):
			r.Printf("Skipping %s: %v.", node, err)
		case errors.Is(err, nodepod.ErrUntested):
			r.Printf("warning: node %s: the new settings were %v", node, err)
			delete(errs, node)
		default:
			return nil, fmt.Errorf("node %s cannot run the new settings: %w", node, err)
		}
	}
	return slices.DeleteFunc(slices.Clone(b.nodes), func(node string) bool { return errs[node] != nil }), failed
}

// replacePods deletes the outdated pods of one DaemonSet on the batch's nodes, and waits for their replacements. In a
// verified batch, it also waits until the replacements are ready.
func (r *rollout) replacePods(ctx context.Context, name string, b batch) error {
	var outdated map[types.UID]bool
	return r.await(ctx, func() (pending waitState, err error) {
		pods, err := r.KithPods(ctx, nameLabel+"="+name)
		if err != nil {
			return pending, err
		}
		pods = slices.DeleteFunc(pods, func(p corev1.Pod) bool { return !slices.Contains(b.nodes, p.Spec.NodeName) })
		if outdated == nil {
			outdated = map[types.UID]bool{}
			for _, p := range pods {
				outdated[p.UID] = r.isOutdated(&p)
			}
		}
		reasons := map[string]string{}
		missing := "there is no pod of DaemonSet " + name
		if len(pods) < len(b.nodes) {
			missing += r.creationFailure(ctx, name)
		}
		for _, node := range b.nodes {
			reasons[node] = missing
		}
		for _, p := range pods {
			switch node := p.Spec.NodeName; {
			case outdated[p.UID] && p.DeletionTimestamp == nil:
				if err := ignoreNotFound(r.API.CoreV1().Pods(Namespace).Delete(ctx, p.Name, metav1.DeleteOptions{})); err != nil {
					return pending, err
				}
			case p.DeletionTimestamp != nil:
				reasons[node] = "pod " + p.Name + " has not stopped"
			case cluster.PodReady(&p), name == cluster.DaemonSetName && cluster.NotRunningReason(&p) == "", !b.verify && hasFailed(&p):
				delete(reasons, node)
			default:
				reasons[node] = describeUnreadyPod(&p)
			}
		}
		return r.podWaitState(ctx, reasons, b)
	})
}

// podWaitState turns the reasons for which nodes have no replacement pod yet into the state of a wait. A node that
// becomes unreachable fails a verified batch at once, because the change may have cut it off.
func (r *rollout) podWaitState(ctx context.Context, reasons map[string]string, b batch) (pending waitState, err error) {
	for node, reason := range reasons {
		n, err := r.API.CoreV1().Nodes().Get(ctx, node, metav1.GetOptions{})
		switch {
		case apierrors.IsNotFound(err):
		case err != nil:
			return pending, err
		case !cluster.NodeUnreachable(n):
			pending.checks = append(pending.checks, status.PendingCheck{Kind: status.AgentCheck, Node: node, Detail: reason})
		case b.verify:
			return pending, cluster.Permanent(fmt.Errorf("node %s became unreachable during its update", node))
		}
	}
	return pending, nil
}
