package lookup

import (
	"context"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/names"
)

// CheckPolicy is like Check for a pattern of NAME or NAMESPACE/NAME that refers to policies or NodeFirewalls.
func (r Resolver) CheckPolicy(ctx context.Context, pattern string) error {
	if r.Client == nil {
		return errOffline
	}
	resources := []cluster.Resource{cluster.NetworkPolicies}
	isQualified := strings.Contains(pattern, "/")
	if !isQualified {
		resource, served, err := r.Client.ServedClusterPolicies(ctx)
		if err != nil {
			return err
		}
		if served {
			resources = append(resources, resource)
		}
	}
	var all []string
	if !isQualified {
		all, _ = r.Client.Names(ctx, cluster.NodeFirewalls()) // the CRD and the permission are optional
	}
	for _, resource := range resources {
		err := r.Client.EachMetadata(ctx, resource, metav1.ListOptions{}, func(m *metav1.PartialObjectMetadata) error {
			if isQualified {
				all = append(all, m.Namespace+"/"+m.Name)
			} else {
				all = append(all, m.Name)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	if slices.ContainsFunc(all, names.Glob(pattern)) {
		return nil
	}
	return &names.NotFoundError{Missing: names.Name{Kind: "policy", Name: pattern}, Similar: names.Similar(pattern, all)}
}
