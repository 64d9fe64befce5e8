package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/nodepod"
	"github.com/kithnet/kith/deploy"
	"github.com/kithnet/kith/internal/nodetask"
)

// Uninstall deletes Kith's objects, except for the namespace, the gossip key and the CRDs with the users' policies and
// traffic histories. It turns node encryption off first, and keeps what the tunnels between sites need. It returns an
// error that names the nodes on which it could not finish.
func (i Installer) Uninstall(ctx context.Context, s Settings) error {
	nodes, err := i.LinuxNodes(ctx)
	if err != nil {
		return err
	}
	if _, err = i.Locate(ctx); err == nil {
		err = i.saveSettings(ctx, &s)
	}
	if err != nil && !errors.Is(err, cluster.ErrNotInstalled) {
		return err
	}
	unconfirmed, err := i.StopNodeEncryption(ctx, s)
	if err != nil {
		return err
	}
	daemonSets, kept := DaemonSets(), []string(nil)
	if _, err := i.API.AppsV1().DaemonSets(Namespace).Get(ctx, wireGuardDaemonSet, metav1.GetOptions{}); NodeTrafficOf(nodes).Sites && !apierrors.IsNotFound(err) {
		// The API server may reach the kubelets of other sites only through the tunnels.
		daemonSets, kept = []string{cluster.DaemonSetName}, []string{"DaemonSet", "ConfigMap", "ServiceAccount"}
	}
	unfinished, err := i.stopAgents(ctx, daemonSets...)
	if err != nil {
		return err
	}
	if err := i.deleteObjects(ctx, kept...); err != nil {
		return err
	}
	if err := i.MarkConditionsUnknown(ctx); err != nil {
		return err
	}
	if kept != nil {
		i.Printf("Kept DaemonSet %s until the cleanup, because wireguard-go may carry the tunnels between sites.", wireGuardDaemonSet)
	}
	for _, n := range unconfirmed {
		unfinished[n.Name] = cmp.Or(unfinished[n.Name], "the agent has stopped") + ", and its traffic to other nodes may be lost in the mesh until the cleanup or a reboot"
	}
	if len(unfinished) > 0 {
		return fmt.Errorf("deleted Kith's objects, but did not finish on %d of %d nodes\n%s\n"+
			"a kubelet stops its agent when it is back; then run the command again to verify, or add --cleanup", len(unfinished), len(nodes), unfinished)
	}
	i.Printf("Removed the agents. Kept your policies, EgressGateways and NodeFirewalls, the traffic histories, their CRDs and the namespace %s.", Namespace)
	i.Printf("Kith's keys, rules and CNI configuration are still on the nodes. To remove them, run: kith uninstall --cleanup")
	return nil
}

// deleteObjects deletes the objects that uninstall.yaml lists, except for those of keptKinds.
func (i Installer) deleteObjects(ctx context.Context, keptKinds ...string) error {
	objects, err := decodeManifest(deploy.Uninstall())
	if err != nil {
		return err
	}
	for _, u := range objects {
		if slices.Contains(keptKinds, u.GetKind()) {
			continue
		}
		err := i.Retry(ctx, func() error {
			return ignoreNotFound(i.resourceClient(u).Delete(ctx, u.GetName(), metav1.DeleteOptions{}))
		})
		if isForbiddenFlowSchema(u, err) {
			i.Printf("warning: %s may remain, and has no effect without the agents: %v", kindAndName(u), err)
		} else if err != nil {
			return fmt.Errorf("delete %s: %w", kindAndName(u), err)
		}
	}
	return i.Retry(ctx, func() error { return i.DeleteStatusLeases(ctx) })
}

// RunOnNodes runs a task on all given nodes, even if it fails on some.
func (i Installer) RunOnNodes(ctx context.Context, s Settings, task nodetask.Task, request nodetask.Request, nodes ...corev1.Node) error {
	runner, err := nodepod.NewRunner(ctx, i.Client, s.Image, i.StepTimeout, i.Out)
	if err != nil {
		return err
	}
	request.Config = s.Config
	notes, errs := make([][]string, len(nodes)), make([]error, len(nodes))
	var group errgroup.Group
	group.SetLimit(cluster.Concurrency)
	for j := range nodes {
		group.Go(func() error {
			notes[j], errs[j] = runner.ChangeNode(ctx, nodes[j].Name, task, request)
			return nil
		})
	}
	_ = group.Wait()
	for j := range nodes {
		for _, note := range notes[j] {
			i.Printf("warning: node %s: %s", nodes[j].Name, note)
		}
	}
	return errors.Join(append(errs, runner.DeletePods(ctx))...)
}

// removeAPIState removes the annotations and conditions that the agents wrote to the given Nodes, to policies,
// EgressGateways and NodeFirewalls.
func (i Installer) removeAPIState(ctx context.Context, nodes []corev1.Node) error {
	for _, n := range nodes {
		// Retry, because an admission policy protects these annotations, and the API server may keep enforcing it for a
		// moment after its deletion.
		if err := cluster.Poll(ctx, i.StepTimeout, func() error { return RemoveNodeMarkers(ctx, i.Client, n.Name) }); err != nil {
			return err
		}
	}
	if err := ignoreNotFound(i.removeStatus(ctx, cluster.EgressGateways(), `{"conditions":[],"gateways":null}`)); err != nil {
		return err
	}
	if err := ignoreNotFound(i.removeStatus(ctx, cluster.NodeFirewalls(), `{"conditions":[]}`)); err != nil {
		return err
	}
	r, served, err := i.ServedClusterPolicies(ctx)
	if err != nil || !served {
		return err
	}
	return i.removeStatus(ctx, r, `{"conditions":[]}`)
}

// removeStatus patches the status of all objects of a resource. Stale conditions would keep reporting them as enforced.
func (i Installer) removeStatus(ctx context.Context, r cluster.Resource, empty string) error {
	names, err := i.Names(ctx, r)
	for _, name := range names {
		patch := []byte(`{"status":` + empty + `}`)
		if _, err := i.Dynamic(r).Patch(ctx, name, types.MergePatchType, patch, metav1.PatchOptions{}, "status"); ignoreNotFound(err) != nil {
			return fmt.Errorf("remove the conditions of %s/%s: %w", r.Resource, name, err)
		}
	}
	return err
}

// RemoveNodeMarkers removes Kith's annotations and its NetworkUnavailable condition from a Node.
func RemoveNodeMarkers(ctx context.Context, client *cluster.Client, name string) error {
	hasCondition := false
	err := client.EditNode(ctx, name, func(n *corev1.Node) {
		maps.DeleteFunc(n.Annotations, func(key, _ string) bool { return strings.HasPrefix(key, "kith.network/") })
		delete(n.Labels, MigratedLabel)
		hasCondition = slices.ContainsFunc(n.Status.Conditions, func(c corev1.NodeCondition) bool { return strings.HasPrefix(c.Reason, "Kith") })
	})
	if err != nil || !hasCondition {
		return ignoreNotFound(err)
	}
	patch := `{"status":{"conditions":[{"type":"NetworkUnavailable","$patch":"delete"}]}}`
	if _, err := client.API.CoreV1().Nodes().PatchStatus(ctx, name, []byte(patch)); err != nil && !apierrors.IsNotFound(err) {
		return fmt.Errorf("remove the condition NetworkUnavailable of node %s: %w", name, err)
	}
	return nil
}
