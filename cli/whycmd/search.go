package whycmd

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/policy/why"
)

func workloadResource(kind string) cluster.Resource {
	if strings.HasSuffix(kind, "Job") {
		return cluster.NewResource("batch", strings.ToLower(kind)+"s")
	}
	return cluster.NewResource("apps", strings.ToLower(kind)+"s")
}

// ownedBy returns a function that reports whether a pod may belong to workload t. It compares only a prefix of the
// owner's name, because the owner may be a ReplicaSet or Job whose name has a suffix.
func ownedBy(t why.Target) func(why.Pod) bool {
	return func(p why.Pod) bool { return strings.HasPrefix(p.OwnerName, t.Name) }
}

// addWorkload adds a workload's pods to the selection. If the workload's label selector cannot be read, it finds the
// pods by their owner, and uses their common labels as the selector.
func (s *objectSelection) addWorkload(ctx context.Context, t why.Target) error {
	var selector labels.Set
	list := s.client.Dynamic(workloadResource(t.Kind).In(t.Namespace)).List
	// Ignore errors: if the selector stays empty, the search by owner below finds the pods.
	_ = cluster.EachItem(ctx, list, byName(t.Name), func(u *unstructured.Unstructured) error {
		selector, _, _ = unstructured.NestedStringMap(u.Object, "spec", "selector", "matchLabels")
		return nil
	})
	if len(selector) == 0 {
		pods, err := s.searchPodMetadata(ctx, t.Namespace, metav1.ListOptions{}, ownedBy(t))
		if err != nil || len(pods) == 0 {
			return err
		}
		selector = pods[0].Labels
		for _, p := range pods[1:] {
			maps.DeleteFunc(selector, func(key, value string) bool { other, ok := p.Labels[key]; return !ok || other != value })
		}
	}
	return s.addPods(ctx, t.Namespace, byLabels(selector), ownedBy(t))
}

// searchPodMetadata lists only pod metadata, and returns the names, labels and owners of the pods that match.
func (s *objectSelection) searchPodMetadata(ctx context.Context, namespace string, selector metav1.ListOptions, keep func(why.Pod) bool) (found []why.Pod, err error) {
	err = s.client.EachMetadata(ctx, cluster.Pods.In(namespace), selector, func(o *metav1.PartialObjectMetadata) error {
		if p := convertPod(&corev1.Pod{ObjectMeta: o.ObjectMeta}); keep(p) {
			found = append(found, p)
		}
		return nil
	})
	return found, err
}

// explainMissing builds the "not found" error for an endpoint that does not exist. It first reads the objects with
// similar names, so that the error can suggest them. It returns nil if the endpoint has been created in the meantime.
func (s *objectSelection) explainMissing(ctx context.Context, whySnapshot why.Snapshot, q why.Query) (err error) {
	missing := q.To
	if _, err := whySnapshot.FindPath(why.Query{From: q.From, To: q.From}); errors.Is(err, why.ErrNotFound) {
		missing = q.From
	}
	var similar []why.Pod
	switch missing.Kind {
	case "Node": // all nodes have already been read
	case "Service":
		err = s.client.EachMetadata(ctx, cluster.Services, byName(missing.Name), func(o *metav1.PartialObjectMetadata) error {
			whySnapshot.Services = append(whySnapshot.Services, convertService(&corev1.Service{ObjectMeta: o.ObjectMeta}, nil))
			return nil
		})
	case "", "Pod":
		similar, err = s.similarPods(ctx, missing)
	default:
		similar, err = s.workloadPodsInAnyNamespace(ctx, missing)
	}
	if err != nil {
		return err
	}
	whySnapshot.Pods = append(whySnapshot.Pods, similar...)
	slices.SortStableFunc(whySnapshot.Pods, func(a, b why.Pod) int { return strings.Compare(a.String(), b.String()) })
	slices.SortStableFunc(whySnapshot.Services, func(a, b why.Service) int { return strings.Compare(a.String(), b.String()) })
	whySnapshot.Pods = slices.CompactFunc(whySnapshot.Pods, func(a, b why.Pod) bool { return a.PodKey == b.PodKey })
	if _, err := whySnapshot.FindPath(q); errors.Is(err, why.ErrNotFound) {
		return err
	}
	return nil
}

// similarPods returns the pods in any namespace that are named t.Name, and the pods in t.Namespace whose names begin
// with t.Name.
func (s *objectSelection) similarPods(ctx context.Context, t why.Target) ([]why.Pod, error) {
	begins := func(p why.Pod) bool { return strings.HasPrefix(p.Name, t.Name) }
	elsewhere, errElsewhere := s.searchPodMetadata(ctx, "", byName(t.Name), begins)
	longer, errLonger := s.searchPodMetadata(ctx, t.Namespace, metav1.ListOptions{}, begins)
	return append(elsewhere, longer...), cmp.Or(errElsewhere, errLonger)
}

// workloadPodsInAnyNamespace returns the pods of workloads with the target's name in any namespace.
func (s *objectSelection) workloadPodsInAnyNamespace(ctx context.Context, t why.Target) (found []why.Pod, err error) {
	var namespaces []string
	err = s.client.EachMetadata(ctx, workloadResource(t.Kind), byName(t.Name), func(o *metav1.PartialObjectMetadata) error {
		namespaces = append(namespaces, o.Namespace)
		return nil
	})
	if err != nil {
		// the user may not list workloads, so search the pods of all namespaces
		namespaces = []string{metav1.NamespaceAll}
	}
	for _, namespace := range namespaces {
		pods, err := s.searchPodMetadata(ctx, namespace, metav1.ListOptions{}, ownedBy(t))
		if err != nil {
			return nil, err
		}
		found = append(found, pods...)
	}
	return found, nil
}
