package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/config/configvalues"
)

// Installation describes the installation of Kith that a cluster has now.
type Installation struct {
	Settings
	// Installed is true if the agents' DaemonSet exists. If it is false, Settings has only Config and
	// Migration, which come from the ConfigMap or from the settings that an uninstallation has saved.
	Installed bool
	// Migrating is true if the agents run only on the nodes that have MigratedLabel.
	Migrating bool
	// Unfinished is true if a change was stopped before it reached all nodes.
	Unfinished bool
	// ConfigLost is true if agents have run on the Nodes, but their DaemonSet and configuration are gone, as after the
	// deletion of the namespace. RecordedConfig then finds the configuration.
	ConfigLost bool
	// InferredConfig is the part of a missing configuration that the Nodes' annotations reveal.
	InferredConfig string
	// helmRelease describes the Helm release that owns the DaemonSet. It is empty if Helm does not manage it.
	helmRelease string
	// version is the version label of the agent pods. A DaemonSet that v0.1.0 stored has none. A rollback with kubectl
	// apply leaves the newer release's label in place.
	version string
	// configFile is the ConfigMap's file with its comments, or nil if there is no ConfigMap.
	configFile *string
	// daemonSets holds the agents' DaemonSet, followed by the standby's if it exists.
	daemonSets []*appsv1.DaemonSet
	// stateDir is the host directory that the agents mount for their state.
	stateDir string
}

// Read finds the installation and its settings.
func Read(ctx context.Context, client *cluster.Client) (c Installation, err error) {
	set, err := client.Locate(ctx)
	if err == nil {
		c.readDaemonSet(set)
		err = c.readStandby(ctx, client)
	}
	if err != nil && !errors.Is(err, cluster.ErrNotInstalled) {
		return c, err
	}
	file, err := client.API.CoreV1().ConfigMaps(client.Namespace).Get(ctx, cluster.DaemonSetName, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return c, c.inferConfig(ctx, client)
	} else if err != nil {
		return c, fmt.Errorf("read ConfigMap %s/%s: %w", client.Namespace, cluster.DaemonSetName, err)
	}
	c.configFile = new(file.Data[configKey])
	if c.Config, c.Migration, err = splitConfig(*c.configFile); err != nil {
		return c, fmt.Errorf("read ConfigMap %[1]s/%[2]s: %[3]w: correct it with kubectl -n %[1]s edit configmap %[2]s", client.Namespace, cluster.DaemonSetName, err)
	}
	return c, nil
}

// inferConfig sets Config when the agents' ConfigMap is missing, so that a new configuration cannot turn node
// encryption off by omission. After kith uninstall, it uses the saved settings. Otherwise it infers encryptNodes from
// the Nodes' annotations.
func (c *Installation) inferConfig(ctx context.Context, client *cluster.Client) error {
	if !c.Installed {
		saved, err := Installer{Client: client}.SavedSettings(ctx)
		if saved.Config != DefaultConfig {
			c.Config = saved.Config
		}
		if err != nil || saved.Config != "" {
			return err
		}
	}
	nodes, err := client.LinuxNodes(ctx)
	c.ConfigLost = !c.Installed && slices.ContainsFunc(nodes, hasRunAgent)
	if NodeTrafficOf(nodes).Encrypted {
		c.InferredConfig = Values{"encryptNodes": "true"}.String()
	}
	if c.Installed {
		c.Config = c.InferredConfig
	}
	return err
}

func (c *Installation) readDaemonSet(set *appsv1.DaemonSet) {
	pod := set.Spec.Template
	c.Installed = true
	c.Unfinished = Unfinished(set)
	c.Migrating = pod.Spec.NodeSelector[MigratedLabel] != ""
	c.version = pod.Labels[versionLabel]
	c.daemonSets = []*appsv1.DaemonSet{set}
	c.Containers = Containers{}
	c.Containers.add(set)
	c.Image.Name = c.Containers[set.Name+"/"+cluster.AgentContainer].Image
	for _, secret := range pod.Spec.ImagePullSecrets {
		c.Image.PullSecrets = append(c.Image.PullSecrets, secret.Name)
	}
	for _, v := range pod.Spec.Volumes {
		if v.Name == "state" && v.HostPath != nil {
			c.stateDir = v.HostPath.Path
		}
	}
	if name := set.Annotations["meta.helm.sh/release-name"]; name != "" {
		c.helmRelease = fmt.Sprintf("the Helm release %s in namespace %s", name, set.Annotations["meta.helm.sh/release-namespace"])
	} else if set.Labels["app.kubernetes.io/managed-by"] == "Helm" || set.Namespace != Namespace {
		c.helmRelease = "a rendered Helm chart in namespace " + set.Namespace
	}
}

func (c *Installation) readStandby(ctx context.Context, client *cluster.Client) error {
	set, err := client.API.AppsV1().DaemonSets(client.Namespace).Get(ctx, wireGuardDaemonSet, metav1.GetOptions{})
	if err != nil {
		return cluster.RequestError("get", cluster.DaemonSets.In(client.Namespace), ignoreNotFound(err))
	}
	c.daemonSets = append(c.daemonSets, set)
	c.Containers.add(set)
	return nil
}

// CheckNotHelmManaged returns an error if Helm manages the installation. The error message ends with the given advice.
func (c Installation) CheckNotHelmManaged(advice string) error {
	if c.helmRelease == "" {
		return nil
	}
	return fmt.Errorf("the installation belongs to %s: %s", c.helmRelease, advice)
}

// configCopyAdvice tells the operator where a deleted configuration survives.
const configCopyAdvice = "A node with a running agent has a copy in the kubelet's directory, as pods/*/volumes/kubernetes.io~configmap/config/" + configKey

// CheckConfigKnown returns an error if agents are installed but their ConfigMap is missing. Config may then differ from
// the configuration that the agents use.
func (c Installation) CheckConfigKnown() error {
	if c.Installed && c.configFile == nil {
		return fmt.Errorf("the agents' ConfigMap %s is missing: restore their configuration with kith install --config FILE\n%s", cluster.DaemonSetName, configCopyAdvice)
	}
	return nil
}

// CheckSameManifests returns an error if the installation's manifests are of another version than those in this CLI.
func (c Installation) CheckSameManifests() error {
	objects, err := Render(Settings{})
	if err != nil {
		return err
	}
	agents := objects[slices.IndexFunc(objects, isAgentDaemonSet)]
	if own := agents.GetLabels()[versionLabel]; own != c.version {
		return fmt.Errorf("this CLI has the manifests of %s, but the cluster has %s: upgrade with kith install first, or use that version's CLI",
			own, cmp.Or(c.version, "others"))
	}
	return nil
}

// Warnings describes the effects of a new installation on settings that do not appear in the list of changes.
func (c Installation) Warnings() []string {
	if !c.Installed {
		var kept []string
		for _, change := range Changes("", c.Config) {
			kept = append(kept, change.Key+": "+configvalues.Format(change.To))
		}
		if kept == nil {
			return nil
		}
		return []string{"this starts from the configuration of an earlier installation (" + strings.Join(kept, ", ") + "). kith uninstall --cleanup discards it"}
	}
	warnings := ownershipWarnings(c.daemonSets[0])
	if c.configFile == nil {
		warnings = append(warnings, "the agents' ConfigMap is missing, so the list of changes may be incomplete. "+configCopyAdvice)
	}
	if c.Unfinished {
		warnings = append(warnings, "an earlier change is unfinished, so some nodes may have other settings. This command gives all nodes the same ones")
	}
	return warnings
}
