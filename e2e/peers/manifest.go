package peers

import (
	_ "embed"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/e2e/artifacts"
)

//go:embed files/kube-network-policies.yaml
var networkPoliciesManifest string

//go:embed files/kube-router.yaml
var kubeRouterManifest string

// agentManifest returns the manifest that installs a contender's agent on its node.
func (l *Lab) agentManifest(c *contender) (string, error) {
	switch c.key {
	case "kith":
		return kithManifest(filepath.Dir(l.builder.Module), c.key)
	case "knp":
		return patchDaemonSets(networkPoliciesManifest, c.key, artifacts.KubeNetworkPoliciesImage)
	}
	return patchDaemonSets(kubeRouterManifest, c.key, artifacts.KubeRouterImage)
}

// kithManifest returns the manifest of the source tree at root, for the nodes with the given label.
func kithManifest(root, label string) (string, error) {
	text, err := os.ReadFile(filepath.Join(root, "deploy", "kith.yaml"))
	if err != nil {
		return "", err
	}
	return patchDaemonSets(string(text), label, "")
}

// patchDaemonSets restricts a manifest's DaemonSets to the nodes whose nodeLabel is label, and sets their image unless
// image is empty. It also removes liveness probes, which a suspended agent would fail.
func patchDaemonSets(manifest, label, image string) (string, error) {
	sets, documents, err := splitDaemonSets(manifest)
	if err != nil {
		return "", err
	}
	for _, set := range sets {
		pod := &set.Spec.Template.Spec
		pod.NodeSelector = map[string]string{nodeLabel: label}
		for k := range pod.Containers {
			c := &pod.Containers[k]
			c.LivenessProbe = nil
			if image != "" {
				c.Image, c.ImagePullPolicy = image, "IfNotPresent"
			}
		}
		out, err := yaml.Marshal(set)
		if err != nil {
			return "", err
		}
		documents = append(documents, string(out))
	}
	return strings.Join(documents, documentSeparator), nil
}

const documentSeparator = "\n---\n"

// splitDaemonSets returns a manifest's DaemonSets, and the text of its other documents.
func splitDaemonSets(manifest string) (sets []*appsv1.DaemonSet, others []string, err error) {
	for text := range strings.SplitSeq("\n"+manifest, documentSeparator) {
		if !strings.Contains(text, "\nkind: DaemonSet\n") {
			others = append(others, text)
			continue
		}
		set := &appsv1.DaemonSet{}
		if err := yaml.Unmarshal([]byte(text), set); err != nil {
			return nil, nil, fmt.Errorf("read DaemonSet: %w", err)
		}
		sets = append(sets, set)
	}
	return sets, others, nil
}
