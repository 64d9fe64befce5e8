package peers

import (
	"context"
	_ "embed"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/e2e/artifacts"
)

//go:embed files/kube-router.yaml
var kubeRouterManifest string

// agentManifest returns the manifest that installs a contender's agent on its node.
func (l *Lab) agentManifest(ctx context.Context, c *contender) (string, error) {
	switch c.key {
	case "kith":
		text, err := os.ReadFile(filepath.Join(filepath.Dir(l.builder.Module), "deploy", "kith.yaml"))
		if err != nil {
			return "", err
		}
		return patchDaemonSets(string(text), c.key, "")
	case "knp":
		dir, err := artifacts.ModuleDir(ctx, "sigs.k8s.io/kube-network-policies@"+artifacts.KubeNetworkPoliciesVersion)
		if err != nil {
			return "", err
		}
		text, err := os.ReadFile(filepath.Join(dir, "install.yaml"))
		if err != nil {
			return "", err
		}
		return patchDaemonSets(string(text), c.key, artifacts.KubeNetworkPoliciesImage)
	}
	return patchDaemonSets(kubeRouterManifest, c.key, artifacts.KubeRouterImage)
}

// patchDaemonSets restricts a manifest's DaemonSets to the nodes whose nodeLabel is label, and sets their image unless
// image is empty. It also removes liveness probes, which a suspended agent would fail, and the flag that logs every
// packet.
func patchDaemonSets(manifest, label, image string) (string, error) {
	documents := strings.Split("\n"+manifest, "\n---\n")
	for i, text := range documents {
		if !strings.Contains(text, "\nkind: DaemonSet\n") {
			continue
		}
		var set appsv1.DaemonSet
		if err := yaml.Unmarshal([]byte(text), &set); err != nil {
			return "", fmt.Errorf("read DaemonSet: %w", err)
		}
		pod := &set.Spec.Template.Spec
		pod.NodeSelector = map[string]string{nodeLabel: label}
		for k := range pod.Containers {
			c := &pod.Containers[k]
			c.LivenessProbe = nil
			c.Args = slices.DeleteFunc(c.Args, func(arg string) bool { return arg == "--v=2" })
			if image != "" {
				c.Image, c.ImagePullPolicy = image, "IfNotPresent"
			}
		}
		out, err := yaml.Marshal(set)
		if err != nil {
			return "", err
		}
		documents[i] = string(out)
	}
	return strings.Join(documents, "\n---\n"), nil
}
