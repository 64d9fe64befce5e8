package install

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/nodepod"
	"github.com/kithnet/kith/internal/nodetask"
	"github.com/kithnet/kith/overlay/claim"
)

// Purge uninstalls Kith, and also removes its state from the nodes and the Node objects. It finishes every node that it
// can, and returns an error that names the others. It can be repeated.
func (i Installer) Purge(ctx context.Context, s Settings) error {
	err := i.purge(ctx, s)
	if err != nil {
		return fmt.Errorf("%w\nto finish, run: kith uninstall --cleanup --image %s", err, s.Image.Name)
	}
	return nil
}

func (i Installer) purge(ctx context.Context, s Settings) error {
	nodes, err := i.LinuxNodes(ctx)
	if err != nil {
		return err
	}
	if err := i.saveSettings(ctx, &s); err != nil {
		return err
	}
	if NodeTrafficOf(nodes) != (NodeTraffic{}) {
		// Continue even if an agent does not confirm, because the cleanup removes the routes of its node.
		if _, err := i.limitNodeTraffic(ctx, ""); err != nil {
			return err
		}
	}
	unfinished, err := i.stopAgents(ctx, DaemonSets()...)
	if err != nil {
		return err
	}
	if err := i.deleteObjects(ctx); err != nil {
		return err
	}
	results, err := i.cleanNodes(ctx, s, nodes, unfinished)
	if err != nil {
		return err
	}
	report := cleanupReport{nodes: nodes, results: results, unfinished: unfinished, settings: s}
	outcome := report.print(i)
	// Unfinished nodes keep their annotations, which match the keys that are still on their disks.
	cleaned := slices.DeleteFunc(slices.Clone(nodes), func(n corev1.Node) bool { return unfinished[n.Name] != "" })
	if err := errors.Join(outcome, i.removeAPIState(ctx, cleaned)); err != nil {
		return err
	}
	return i.Retry(ctx, func() error {
		return errors.Join(
			ignoreNotFound(i.API.CoreV1().Secrets(Namespace).Delete(ctx, "kith-gossip", metav1.DeleteOptions{})),
			ignoreNotFound(i.API.CoreV1().ConfigMaps(Namespace).Delete(ctx, savedConfigMap, metav1.DeleteOptions{})),
		)
	})
}

// taskPodPattern matches the name of a cleanup pod. The name is removed from errors, so that equal failures of many
// nodes can be grouped.
var taskPodPattern = regexp.MustCompile(`pod kith-cleanup-[a-z0-9]+`)

// cleanNodes runs the cleanup on the nodes that are not in unfinished, and adds those on which it fails.
func (i Installer) cleanNodes(ctx context.Context, s Settings, nodes []corev1.Node, unfinished unfinishedNodes) (map[string]nodetask.Result, error) {
	runner, err := nodepod.NewRunner(ctx, i.Client, s.Image, i.StepTimeout, i.Out)
	if err != nil {
		return nil, err
	}
	results := map[string]nodetask.Result{}
	for _, names := range cleanupOrder(nodes) {
		names = slices.DeleteFunc(names, func(name string) bool { return unfinished[name] != "" })
		outputs, errs := make([]nodetask.Result, len(names)), make([]error, len(names))
		var group errgroup.Group
		group.SetLimit(cluster.Concurrency)
		for j, name := range names {
			group.Go(func() error {
				if errs[j] = ctx.Err(); errs[j] == nil {
					_, errs[j] = runner.Run(ctx, name, nodetask.Cleanup, nodetask.Request{Config: s.Config}, &outputs[j])
				}
				return nil
			})
		}
		_ = group.Wait()
		for j, name := range names {
			switch {
			case errs[j] == nil:
				results[name] = outputs[j]
			case errors.Is(errs[j], nodepod.ErrNodeUnreachable):
				unfinished[name] = reasonUnreachable
			default:
				unfinished[name] = taskPodPattern.ReplaceAllString(errs[j].Error(), "the cleanup pod")
			}
		}
	}
	if err = runner.DeletePods(ctx); ctx.Err() != nil {
		err = errors.Join(cluster.ErrInterrupted, err)
	}
	return results, err
}

// cleanupOrder returns the names of the nodes in groups, which are cleaned one after the other. If node traffic may
// still use the mesh, the control plane comes last. Nodes that are not clean yet cannot connect to a cleaned node, and
// their kubelets may need a proxy or a registry on the control plane.
func cleanupOrder(nodes []corev1.Node) [][]string {
	var first, last []string
	usesMesh := NodeTrafficOf(nodes) != NodeTraffic{}
	for _, n := range nodes {
		if _, isControlPlane := n.Labels["node-role.kubernetes.io/control-plane"]; isControlPlane && usesMesh {
			last = append(last, n.Name)
		} else {
			first = append(first, n.Name)
		}
	}
	return [][]string{first, last}
}

// cleanupReport is the outcome of a cleanup. Each node is either in results or in unfinished.
type cleanupReport struct {
	nodes      []corev1.Node
	results    map[string]nodetask.Result
	unfinished unfinishedNodes
	settings   Settings
}

// print writes the outcome. It calls a node clean only if the node has verified its cleanup. It returns an error if the
// cleanup must be repeated.
func (r cleanupReport) print(i Installer) (err error) {
	var unverified, unrecorded []string
	for _, n := range r.nodes {
		result, ok := r.results[n.Name]
		for _, note := range result.Notes {
			i.Printf("warning: node %s: %s", n.Name, note)
		}
		if ok && !result.VerifiedClean {
			unverified = append(unverified, n.Name)
		} else if ok && !result.FoundInstallRecord && n.Annotations[claim.SigningKeyAnnotation] != "" {
			unrecorded = append(unrecorded, n.Name)
		}
	}
	if clean := len(r.results) - len(unverified); clean == len(r.nodes) {
		i.Printf("Cleaned up all %d nodes.", clean)
	} else if clean > 0 {
		i.Printf("Cleaned up %d of %d nodes.", clean, len(r.nodes))
	}
	if len(unrecorded) > 0 {
		i.Printf("warning: the agents on %s kept no record of their directories. Only the configured and default directories, and the runtime's, "+
			"were checked. If Kith has ever used others, run the command again with each earlier --config.", output.Abbreviate(unrecorded))
	}
	if len(unverified) > 0 {
		i.Printf("warning: the cleanup ran on %s, but did not verify that nothing is left.", output.Abbreviate(unverified))
		if r.settings.Config == "" {
			err = errors.New("the agents' configuration is unknown, so keys may remain: pass it with --config")
		}
	}
	if len(r.unfinished) > 0 {
		err = errors.Join(err, fmt.Errorf("not cleaned up: %d of %d nodes\n%s", len(r.unfinished), len(r.nodes), r.unfinished))
	}
	for _, reason := range r.unfinished {
		if reason == reasonUnreachable {
			return errors.Join(err, errors.New("wait until each unreachable node is back, or delete its Node if it is gone for good"))
		}
	}
	return err
}
