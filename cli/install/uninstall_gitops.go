package install

import (
	"fmt"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/overlay"
)

// gitOpsTool returns "Argo CD" or "Flux" if the entry belongs to that tool, and otherwise "". Flux's helm-controller
// does not count: it acts as Helm does, and runs the chart's delete hook.
func gitOpsTool(entry metav1.ManagedFieldsEntry) string {
	switch {
	case entry.Subresource != "":
	case strings.HasPrefix(entry.Manager, "argocd"):
		return "Argo CD"
	case isFlux(entry):
		return "Flux"
	}
	return ""
}

func isFlux(entry metav1.ManagedFieldsEntry) bool { return entry.Manager == "kustomize-controller" }

// GitOpsOwner describes the tool that applies the agents' DaemonSet from a repository, or returns "" if there is none.
func (c Installation) GitOpsOwner() string {
	if !c.Installed {
		return ""
	}
	for _, entry := range c.daemonSets[0].ManagedFields {
		if tool := gitOpsTool(entry); tool != "" {
			return fmt.Sprintf("%s (field manager %s)", tool, entry.Manager)
		}
	}
	return ""
}

// SyncWarning says what to do first if Argo CD or Flux can undo StopNodeEncryption, and otherwise returns "". A sync
// restores the agents' permission to annotate their Nodes, and each agent that runs with encryptNodes then turns node
// encryption on again. Unreachable nodes do not count, because no rollout reaches them.
//
// The result is no reason to fail, because a field manager remains after its tool is suspended or removed.
func (c Installation) SyncWarning(nodes []corev1.Node) string {
	owner := c.GitOpsOwner()
	if owner == "" {
		return ""
	}
	problem := "warning: " + owner + " has applied Kith. A sync turns node encryption on again, and deleting the agents\n" +
		"then CUTS THE TRAFFIC BETWEEN NODES. Unless the tool is suspended or removed, do this first:"
	restart := "kubectl -n " + c.daemonSets[0].Namespace + " rollout restart daemonset/" + cluster.DaemonSetName
	if slices.ContainsFunc(c.daemonSets[0].ManagedFields, isFlux) {
		restart += " --field-manager=flux-client-side-apply" // Flux reverts kubectl's other edits, which would stop the rollout
	}
	if configuresEncryption(c.Settings) {
		return fmt.Sprintf("%s\n"+
			"  1. Commit encryptNodes: false to ConfigMap kith, or config.encryptNodes: false to the chart's values, and let it sync.\n"+
			"  2. Unless that restarts the agents, run: %s\n"+
			"  3. Repeat this command. When it succeeds without this warning, remove Kith from the repository in a second commit.", problem, restart)
	}
	var encrypting []string
	for _, n := range nodes {
		if nodeTrafficMode(&n) == overlay.FromAllNodes && !cluster.NodeUnreachable(&n) {
			encrypting = append(encrypting, n.Name)
		}
	}
	if len(encrypting) == 0 {
		return ""
	}
	return fmt.Sprintf("%s\n  Wait for the rollout, because the agents on %s still run with encryptNodes. To start it, run: %s",
		problem, output.Abbreviate(encrypting), restart)
}
