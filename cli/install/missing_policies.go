package install

import (
	"context"
	"maps"
	"slices"

	appsv1 "k8s.io/api/apps/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/deploy"
)

// MissingAdmissionPolicies names Kith's admission policies that do not exist or have no binding. It returns none if the
// agents' DaemonSet is of another version than this CLI, because each version has its own set of policies.
func MissingAdmissionPolicies(ctx context.Context, client *cluster.Client, set *appsv1.DaemonSet) ([]string, error) {
	const versionLabel, optionalPolicy = "app.kubernetes.io/version", "kith-crd"
	objects, err := decodeManifest(deploy.Manifest())
	found := map[string]int{}
	for _, u := range objects {
		if u.GetKind() == "ValidatingAdmissionPolicy" && u.GetName() != optionalPolicy && u.GetLabels()[versionLabel] == set.Labels[versionLabel] {
			found[u.GetName()] = 0
		}
	}
	if err != nil || len(found) == 0 {
		return nil, err
	}
	wanted, resources := slices.Sorted(maps.Keys(found)), []string{"validatingadmissionpolicies", "validatingadmissionpolicybindings"}
	for _, resource := range resources {
		count := func(o *metav1.PartialObjectMetadata) error { found[o.Name]++; return nil }
		if err := client.EachMetadata(ctx, cluster.NewResource("admissionregistration.k8s.io", resource), metav1.ListOptions{}, count); err != nil {
			return nil, err
		}
	}
	return slices.DeleteFunc(wanted, func(name string) bool { return found[name] == len(resources) }), nil
}
