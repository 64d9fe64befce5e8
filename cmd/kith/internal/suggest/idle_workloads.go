package suggest

import (
	"context"
	"fmt"
	"slices"
	"strings"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/least"
)

// readIdleWorkloads finds the workloads that can exist without a pod: CronJobs, and those that are scaled to zero.
func (in *Input) readIdleWorkloads(ctx context.Context, k *cluster.Client, namespaces []string) error {
	if len(namespaces) == 0 {
		namespaces = []string{metav1.NamespaceAll}
	}
	for _, namespace := range namespaces {
		for _, kind := range []names.Kind{names.CronJob, names.Deployment, names.StatefulSet} {
			resource := cluster.NewResource(kind.Group(), strings.ToLower(string(kind))+"s").In(namespace)
			err := k.Each(ctx, resource, func(u *unstructured.Unstructured) error {
				if replicas, _, _ := unstructured.NestedInt64(u.Object, "spec", "replicas"); replicas == 0 {
					in.idleWorkloads = append(in.idleWorkloads, least.Target{Namespace: u.GetNamespace(), Workload: string(kind) + "/" + u.GetName()})
				}
				return nil
			})
			switch {
			case apierrors.IsForbidden(err):
				in.unchecked = append(in.unchecked, fmt.Sprintf("%ss without pods (%v)", kind, err))
			case err != nil && !apierrors.IsNotFound(err):
				return err
			}
		}
	}
	return nil
}

// idleWorkloadNotes describes the workloads of the targeted namespaces that have neither a pod nor a record.
func (in Input) idleWorkloadNotes(targets []least.Target) (notes []string) {
	isKnown := map[least.Target]bool{}
	for _, p := range in.Cluster.Pods {
		isKnown[least.TargetOf(p.Namespace, p.Name, p.Labels)] = true
	}
	for _, r := range in.Traffic.Records {
		for _, who := range []*flow.Who{r.Source.Who, r.Destination.Who} {
			if who != nil {
				isKnown[least.TargetOf(who.Namespace, who.Pod, who.Labels)] = true
			}
		}
	}
	for _, w := range in.idleWorkloads {
		if !isKnown[w] && slices.Contains(targets, least.Target{Namespace: w.Namespace}) {
			notes = append(notes, fmt.Sprintf("%s has no pod and no recorded traffic, so no rule allows its connections: let it run first", w))
		}
	}
	return notes
}
