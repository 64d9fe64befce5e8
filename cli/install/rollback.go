package install

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/nodepaths"
)

const (
	// The ConfigMap that holds the checkpoint while a change is unfinished, and its key.
	checkpointConfigMap = "kith-rollback"
	checkpointKey       = "checkpoint.json"
	checkpointVersion   = 1
	// restoreManager is the field manager of the patches that restore a checkpoint or switch the update strategy.
	restoreManager = "kith-rollout"
)

// errNothingToRollBack is returned by Rollback if the last change was completed.
var errNothingToRollBack = errors.New("there is no unfinished change to roll back: to undo a completed one, install the earlier image or configuration")

// checkpoint is an installation as it was before a change. It is stored from before the first write until every
// reachable node has the change, so that a command that is killed can be resumed or rolled back.
type checkpoint struct {
	Version int `json:"version"`
	// Config is the ConfigMap's file. It is nil if the ConfigMap was missing.
	Config *string `json:"config"`
	// Templates holds the pod template of each DaemonSet.
	Templates map[string]corev1.PodTemplateSpec `json:"templates"`
	// Agents holds the agentInstance of each node. The change has not reached a node whose instance is still the same.
	Agents map[string]string `json:"agents"`
	// NodePaths is how the nodes responded to each other. A repeated command compares with these results, because its
	// own would include what the first attempt broke.
	NodePaths []nodepaths.Result `json:"nodePaths,omitempty"`
}

// agentInstance identifies one run of an agent. An agent that restarts in the same pod reads the ConfigMap again, and
// so may run an unfinished change.
func agentInstance(pod *corev1.Pod) string {
	restarts := int32(0)
	for _, c := range pod.Status.ContainerStatuses {
		restarts += c.RestartCount
	}
	return fmt.Sprintf("%s/%d", pod.UID, restarts)
}

// Unfinished reports whether a change of the agents' DaemonSet was stopped or is still in progress. The CLI selects
// the OnDelete strategy while it replaces the pods itself.
func Unfinished(set *appsv1.DaemonSet) bool {
	return set.Spec.UpdateStrategy.Type == appsv1.OnDeleteDaemonSetStrategyType && set.Annotations[rolloutAnnotation] != ""
}

func decodeCheckpoint(text string) (*checkpoint, error) {
	c := &checkpoint{}
	if err := json.Unmarshal([]byte(text), c); err != nil {
		return nil, err
	}
	if c.Version != checkpointVersion {
		return nil, fmt.Errorf("it has format version %d: use the CLI that wrote it", c.Version)
	}
	if _, ok := c.Templates[cluster.DaemonSetName]; !ok {
		return nil, errors.New("it has no pod template")
	}
	return c, nil
}

// readCheckpoint returns the checkpoint of an unfinished change, or nil if there is none.
func (i Installer) readCheckpoint(ctx context.Context, current Installation) (*checkpoint, error) {
	if !current.Unfinished {
		return nil, nil // a leftover checkpoint is outdated, because another tool has changed the DaemonSet since
	}
	stored, err := i.API.CoreV1().ConfigMaps(Namespace).Get(ctx, checkpointConfigMap, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return nil, nil
	}
	var c *checkpoint
	if err == nil {
		c, err = decodeCheckpoint(stored.Data[checkpointKey])
	}
	if err != nil {
		return nil, fmt.Errorf("read ConfigMap %s/%s, or delete it to continue without a rollback: %w", Namespace, checkpointConfigMap, err)
	}
	return c, nil
}

// saveCheckpoint stores the current installation. The agents' DaemonSet owns the ConfigMap, so that deleting Kith in
// any way deletes it too.
func (i Installer) saveCheckpoint(ctx context.Context, current Installation) (*checkpoint, error) {
	c := &checkpoint{Version: checkpointVersion, Config: current.configFile, Templates: map[string]corev1.PodTemplateSpec{}, Agents: map[string]string{}}
	for _, set := range current.daemonSets {
		c.Templates[set.Name] = set.Spec.Template
	}
	agents, err := i.Agents(ctx)
	if err != nil {
		return nil, err
	}
	for _, a := range agents {
		if a.Pod != nil {
			c.Agents[a.Node] = agentInstance(a.Pod)
		}
	}
	if c.NodePaths, err = nodepaths.Connect(ctx, i.Client, nodepaths.Selection{}); err != nil {
		return nil, err
	}
	text, err := json.Marshal(c)
	if err == nil {
		err = i.deleteCheckpoint(ctx)
	}
	if err == nil {
		owner := metav1.OwnerReference{APIVersion: "apps/v1", Kind: "DaemonSet", Name: cluster.DaemonSetName, UID: current.daemonSets[0].UID}
		_, err = i.API.CoreV1().ConfigMaps(Namespace).Create(ctx, &corev1.ConfigMap{
			ObjectMeta: metav1.ObjectMeta{Name: checkpointConfigMap, OwnerReferences: []metav1.OwnerReference{owner}},
			Data:       map[string]string{checkpointKey: string(text)},
		}, metav1.CreateOptions{})
	}
	if err != nil {
		return nil, fmt.Errorf("save the installation for a rollback: %w", err)
	}
	return c, nil
}

func (i Installer) deleteCheckpoint(ctx context.Context) error {
	return i.Retry(ctx, func() error {
		return ignoreNotFound(i.API.CoreV1().ConfigMaps(Namespace).Delete(ctx, checkpointConfigMap, metav1.DeleteOptions{}))
	})
}

// restore writes a checkpoint's configuration and pod templates back, without replacing any pod. Nodes that the change
// has not reached then keep their settings even if they reboot.
func (i Installer) restore(ctx context.Context, c *checkpoint) error {
	options := metav1.PatchOptions{FieldManager: restoreManager}
	if c.Config != nil {
		// strings always encode
		patch, _ := json.Marshal(map[string]any{"data": map[string]string{configKey: *c.Config}})
		if err := i.Retry(ctx, func() error {
			_, err := i.API.CoreV1().ConfigMaps(Namespace).Patch(ctx, cluster.DaemonSetName, types.MergePatchType, patch, options)
			return err
		}); err != nil {
			return fmt.Errorf("restore ConfigMap %s/%s: %w", Namespace, cluster.DaemonSetName, err)
		}
	}
	for name, template := range c.Templates {
		patch, err := json.Marshal([]any{map[string]any{"op": "replace", "path": "/spec/template", "value": template}})
		if err == nil {
			err = i.Retry(ctx, func() error {
				_, err := i.API.AppsV1().DaemonSets(Namespace).Patch(ctx, name, types.JSONPatchType, patch, options)
				return ignoreNotFound(err)
			})
		}
		if err != nil {
			return fmt.Errorf("restore DaemonSet %s/%s: %w", Namespace, name, err)
		}
	}
	return nil
}

// checkRollbackImage applies CheckKindsSupported to the checkpoint's image, if any agent runs another one.
func (i Installer) checkRollbackImage(ctx context.Context, current Installation, saved *checkpoint) error {
	imageOf := func(pod corev1.PodSpec) string {
		for _, c := range pod.Containers {
			if c.Name == cluster.AgentContainer {
				return c.Image
			}
		}
		return ""
	}
	image := current.Image
	image.Name = imageOf(saved.Templates[cluster.DaemonSetName].Spec)
	agents, err := i.Agents(ctx)
	agents = slices.DeleteFunc(agents, func(a cluster.Agent) bool { return a.Pod == nil || imageOf(a.Pod.Spec) == image.Name })
	if err != nil || len(agents) == 0 {
		return err
	}
	return i.CheckKindsSupported(ctx, image)
}

// Rollback returns the nodes that an unfinished change has reached to the installation as it was before.
func (i Installer) Rollback(ctx context.Context, current Installation) error {
	saved, err := i.readCheckpoint(ctx, current)
	if err != nil {
		return err
	}
	if saved == nil {
		return errNothingToRollBack
	}
	if err := i.checkRollbackImage(ctx, current, saved); err != nil {
		return err
	}
	if err := i.restore(ctx, saved); err != nil {
		return err
	}
	r := &rollout{Installer: i, checkpoint: saved, resumed: true, rollingBack: true}
	if _, hadStandby := saved.Templates[wireGuardDaemonSet]; hadStandby {
		r.daemonSets = []string{wireGuardDaemonSet}
	}
	r.daemonSets = append(r.daemonSets, cluster.DaemonSetName)
	if err := r.run(ctx); err != nil {
		return err
	}
	return r.finish(ctx)
}
