package whycmd

import (
	"context"
	"fmt"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/policy/software"
	"github.com/kithnet/kith/policy/why"
)

// throughKonnectivity replaces the trace of a direct connection from the API server with one from Konnectivity's
// agents, if the cluster has any. No API object shows whether the API server uses the agents, so a failure is certain
// only if the direct connection does not get through either.
func throughKonnectivity(ctx context.Context, q why.Query, direct Report) (Report, error) {
	isAgent := func(p why.Pod) bool { return software.IsKonnectivityAgent(p.Namespace, p.Labels) }
	pods, err := (&objectSelection{client: direct.agents.client}).searchPodMetadata(ctx, metav1.NamespaceSystem, metav1.ListOptions{}, isAgent)
	if err != nil {
		direct.MissingPermissions = append(slices.Clip(direct.MissingPermissions), fmt.Sprintf("whether the API server connects through Konnectivity: %v", err))
	}
	if len(pods) == 0 {
		return direct, nil
	}
	q.From = why.Target{Text: q.From.Text, Namespace: metav1.NamespaceSystem, Kind: "Pod", Name: pods[0].Name}
	switch owner := pods[0].OwnerName; pods[0].OwnerKind {
	case "DaemonSet":
		q.From.Kind, q.From.Name = "DaemonSet", owner
	case "ReplicaSet": // during a rollout, the running agents may belong to another one
		q.From.Kind, q.From.Name = "Deployment", strings.TrimSuffix(owner, "-"+pods[0].Labels[appsv1.DefaultDeploymentUniqueLabelKey])
	}
	r, err := run(ctx, direct.agents, q, direct.agents.lookUp)
	r.MissingPermissions = append(slices.Clip(r.MissingPermissions), "whether the API server connects through konnectivity-agent, as this trace assumes")
	if r.Verdict == why.Blocked && direct.Verdict == why.Passes {
		r.Verdict, r.OtherPathPasses = why.Unclear, false
		r.Cause = "a direct connection gets through, but one through Konnectivity fails: " + r.Cause
		for i, family := range r.Families {
			if family.Verdict == why.Blocked {
				r.Families[i].Verdict, r.Families[i].OtherPathPasses = why.Unclear, false
			}
		}
	}
	return r, err
}
