package names

import (
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/internal/podlabels"
)

// Object is a namespace, node, pod, workload or Service that a name can refer to.
type Object struct {
	Kind            Kind
	Namespace, Name string
	// Labels and Controller are set only for a pod. Controller is KIND/NAME of its owner or of its owner's owner.
	Labels     map[string]string
	Controller string
}

// String returns the name that refers to o.
func (o Object) String() string {
	return Name{Kind: o.Kind, Namespace: o.Namespace, Name: o.Name}.String()
}

// Matches reports whether n refers to o, or to a namespace, workload or label selector that includes o. It does not
// match a Service with its pods: see ServiceSpec.Pods.
func (n Name) Matches(o Object) bool {
	switch {
	case n.Kind == Namespace && o.Kind == Namespace:
		return Glob(n.Name)(o.Name)
	case n.Namespace != "" && (o.Namespace == "" || !Glob(n.Namespace)(o.Namespace)):
		return false
	case n.Kind == Namespace:
		return true
	case n.Kind == Labels:
		return o.Kind == Pod && n.Selector.Matches(labels.Set(o.Labels))
	case n.Kind.IsWorkload() && o.Kind == Pod:
		return slices.ContainsFunc(o.workloads(), n.Matches) || n.matchesTruncatedPodName(o)
	case n.Kind == Workload:
		return o.Kind.IsWorkload() && (Glob(n.Name)(o.Name) || strings.Contains(n.Name, "/") && Glob(n.Name)(string(o.Kind)+"/"+o.Name))
	case n.Kind == Host:
		return (o.Kind == Pod || o.Kind == Service) && Glob(n.Name)(o.Name)
	}
	return n.Kind == o.Kind && Glob(n.Name)(o.Name)
}

// workloads returns the controllers of a pod, outermost first. It infers the Deployment of a ReplicaSet, and the
// CronJob of a Job, from the suffixes that these controllers append to names.
func (o Object) workloads() []Object {
	kind, name, found := strings.Cut(o.Controller, "/")
	if !found {
		return nil
	}
	workload := func(kind Kind, name string) Object { return Object{Kind: kind, Namespace: o.Namespace, Name: name} }
	controller, hash := workload(Kind(kind), name), o.Labels[podlabels.PodTemplateHash]
	dash := strings.LastIndexByte(name, '-')
	suffix := name[dash+1:]
	const minutesSinceEpochDigits = 8
	switch {
	case controller.Kind == Deployment && hash != "":
		return []Object{controller, workload(ReplicaSet, name+"-"+hash)}
	case controller.Kind == ReplicaSet && dash > 0 && suffix == hash:
		return []Object{workload(Deployment, name[:dash]), controller}
	case controller.Kind == Job && dash > 0 && len(suffix) >= minutesSinceEpochDigits && strings.Trim(suffix, "0123456789") == "":
		return []Object{workload(CronJob, name[:dash]), controller}
	}
	return []Object{controller}
}

// matchesTruncatedPodName reports whether pod belongs to a Deployment with a very long name. The API server truncates
// generateName to 58 characters, and flow records then have no workload, because agents infer it from the pod's name.
func (n Name) matchesTruncatedPodName(pod Object) bool {
	const maxPrefix, randomSuffix = 58, 5
	hash := pod.Labels[podlabels.PodTemplateHash]
	return (n.Kind == Deployment || n.Kind == Workload) && pod.Controller == "" && hash != "" && len(pod.Name) == maxPrefix+randomSuffix &&
		strings.HasPrefix(n.Name+"-"+hash+"-", pod.Name[:maxPrefix])
}

// Glob returns a matcher for pattern, in which * matches any string.
func Glob(pattern string) func(string) bool {
	if !strings.Contains(pattern, "*") {
		return func(s string) bool { return s == pattern }
	}
	parts := strings.Split(pattern, "*")
	last := len(parts) - 1
	return func(s string) bool {
		rest, found := strings.CutPrefix(s, parts[0])
		for _, part := range parts[1:last] {
			if found {
				_, rest, found = strings.Cut(rest, part)
			}
		}
		return found && strings.HasSuffix(rest, parts[last])
	}
}
