package install

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"

	"github.com/kithnet/kith/cli/internal/cluster"
)

// MarkConditionsUnknown withdraws the conditions that say what the nodes enforce. The agents cannot do that when they
// stop, because Helm and kubectl delete their permissions along with them. Agents that still run lose the permission to
// restore the conditions, until Kith's manifests are applied again.
func (i Installer) MarkConditionsUnknown(ctx context.Context) error {
	resources := []cluster.Resource{cluster.NodeFirewalls(), cluster.EgressGateways()}
	if policies, served, err := i.ServedClusterPolicies(ctx); err != nil {
		return err
	} else if served {
		resources = append(resources, policies)
	}
	if err := i.revokePatches(ctx, "nodefirewalls/status", "egressgateways/status", "clusternetworkpolicies/status"); err != nil {
		return err
	}
	for _, r := range resources {
		mark := func(u *unstructured.Unstructured) error { return ignoreNotFound(i.markUnknown(ctx, r, u)) }
		if err := i.Retry(ctx, func() error { return ignoreNotFound(i.Each(ctx, r, mark)) }); err != nil {
			return fmt.Errorf("set the conditions of %s to Unknown: %w", r.Resource, err)
		}
	}
	return nil
}

func (i Installer) markUnknown(ctx context.Context, r cluster.Resource, u *unstructured.Unstructured) error {
	conditions, _, _ := unstructured.NestedSlice(u.Object, "status", "conditions")
	changed := false
	for _, item := range conditions {
		c, _ := item.(map[string]any)
		if slices.Contains([]any{"Enforced", "Available", "ManagementRestricted"}, c["type"]) && c["reason"] != "Uninstalled" {
			c["status"], c["reason"] = "Unknown", "Uninstalled"
			c["message"], c["lastTransitionTime"] = "Kith's agents are being removed, or are gone", time.Now().UTC().Format(time.RFC3339)
			changed = true
		}
	}
	patch, err := json.Marshal(map[string]any{"status": map[string]any{"conditions": conditions}})
	if err == nil && changed {
		_, err = i.Dynamic(r).Patch(ctx, u.GetName(), types.MergePatchType, patch, metav1.PatchOptions{}, "status")
	}
	return err
}
