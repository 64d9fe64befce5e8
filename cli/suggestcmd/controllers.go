package suggestcmd

import (
	"context"
	"fmt"
	"slices"
	"strings"

	batchv1 "k8s.io/api/batch/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/podtemplate"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/suggest"
)

// readControllers reads the pod templates, and finds the workloads that can exist without a pod: CronJobs, and those
// that are scaled to zero. It reads the namespace scope, or all if that is empty, and else those of fallback.
func (in *Input) readControllers(ctx context.Context, client *cluster.Client, scope string, fallback []string) error {
	for _, kind := range []names.Kind{names.CronJob, names.Deployment, names.StatefulSet} {
		resource := cluster.NewResource(kind.Group(), strings.ToLower(string(kind))+"s")
		add := func(u *unstructured.Unstructured) error { return in.addController(kind, u) }
		errs := []error{client.Each(ctx, resource.In(scope), add)}
		if apierrors.IsForbidden(errs[0]) && len(fallback) > 0 {
			errs = nil
			for _, namespace := range fallback {
				errs = append(errs, client.Each(ctx, resource.In(namespace), add))
			}
		}
		for _, err := range errs {
			switch {
			case apierrors.IsForbidden(err):
				in.missingPermissions = append(in.missingPermissions, fmt.Sprintf("%ss without pods, and the templates of the others (%v)", kind, err))
			case err != nil && !apierrors.IsNotFound(err):
				return err
			}
		}
	}
	return nil
}

func (in *Input) addController(kind names.Kind, u *unstructured.Unstructured) error {
	var o struct {
		Spec struct {
			Replicas    int32                   `json:"replicas"`
			ServiceName string                  `json:"serviceName"`
			Template    corev1.PodTemplateSpec  `json:"template"`
			JobTemplate batchv1.JobTemplateSpec `json:"jobTemplate"`
		} `json:"spec"`
	}
	target := suggest.Target{Namespace: u.GetNamespace(), Workload: string(kind) + "/" + u.GetName()}
	if err := runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, &o); err != nil {
		return fmt.Errorf("read %s: %w", target, err)
	}
	if o.Spec.Replicas == 0 {
		in.idleWorkloads = append(in.idleWorkloads, target)
	}
	if kind == names.CronJob {
		o.Spec.Template = o.Spec.JobTemplate.Spec.Template
	}
	in.Suggest.Templates[target] = podtemplate.Convert(o.Spec.Template, o.Spec.ServiceName)
	return nil
}

// idleWorkloadNotes describes the workloads of the targeted namespaces that have neither a pod nor a record.
func (in Input) idleWorkloadNotes(req suggest.Request) (notes []string) {
	isKnown := map[suggest.Target]bool{}
	for _, p := range in.Cluster.Pods {
		isKnown[suggest.TargetOf(p.Namespace, p.Name, p.Labels)] = true
	}
	for _, r := range in.Traffic.Records {
		for _, owner := range []*flow.Owner{r.Source.Owner, r.Destination.Owner} {
			if owner != nil {
				isKnown[suggest.TargetOf(owner.Namespace, owner.Pod, owner.Labels)] = true
			}
		}
	}
	connections := "its connections"
	if req.ByNamespace {
		connections += " to other namespaces or the outside"
	}
	for _, w := range in.idleWorkloads {
		if !isKnown[w] && slices.Contains(req.Targets, suggest.Target{Namespace: w.Namespace}) {
			notes = append(notes, fmt.Sprintf("%s has no pod and no recorded traffic, so no rule allows %s: let it run first", w, connections))
		}
	}
	return notes
}

// EmptyNamespaceNotes names the namespaces that the targets of a whole cluster lack, because they have no pods, unless
// a floor covers them.
func (in Input) EmptyNamespaceNotes(targets []suggest.Target, r suggest.Result) []string {
	if r.HasFloor {
		return nil
	}
	var empty []string
	for _, n := range in.Cluster.Namespaces {
		neverHasPods := n.Name == metav1.NamespacePublic || n.Name == corev1.NamespaceNodeLease
		if !neverHasPods && !slices.Contains(targets, suggest.Target{Namespace: n.Name}) {
			empty = append(empty, n.Name)
		}
	}
	if len(empty) == 0 {
		return nil
	}
	return []string{"namespaces that get no policy and stay open, because they have no pod on the pod network: " + strings.Join(empty, ", ")}
}
