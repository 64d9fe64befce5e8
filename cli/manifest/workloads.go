package manifest

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/cli/internal/podtemplate"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/labelindex"
	"github.com/kithnet/kith/policy/suggest"
)

// workload is a controller that creates pods, such as a Deployment. template is its pod template, as a pod with the
// workload's name.
type workload struct {
	kind     string
	owner    *metav1.OwnerReference
	template parsedPod
	labels   [2]map[string]string // the labels that the controller would give its first and second pod
	replicas int32
	finished bool
	// hasGeneratedName means that other workloads may have the same name here.
	hasGeneratedName bool
}

// workloadObject holds the fields of Deployments, StatefulSets, DaemonSets, ReplicaSets, Jobs and CronJobs that are
// needed here.
type workloadObject struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata"`
	Spec              struct {
		Replicas       *int32                     `json:"replicas"`
		Ordinals       appsv1.StatefulSetOrdinals `json:"ordinals"`
		ServiceName    string                     `json:"serviceName"`
		ManualSelector bool                       `json:"manualSelector"`
		Parallelism    *int32                     `json:"parallelism"`
		CompletionMode string                     `json:"completionMode"`
		Template       corev1.PodTemplateSpec     `json:"template"`
		JobTemplate    struct {
			Spec struct {
				Parallelism    *int32                 `json:"parallelism"`
				CompletionMode string                 `json:"completionMode"`
				Template       corev1.PodTemplateSpec `json:"template"`
			} `json:"spec"`
		} `json:"jobTemplate"`
	} `json:"spec"`
	Status struct {
		Conditions []struct {
			Type   string `json:"type"`
			Status string `json:"status"`
		} `json:"conditions"`
	} `json:"status"`
}

func isWorkload(t metav1.TypeMeta) bool {
	switch t.APIVersion {
	case "apps/v1":
		return slices.Contains([]string{"Deployment", "StatefulSet", "DaemonSet", "ReplicaSet"}, t.Kind)
	case "batch/v1":
		return t.Kind == "Job" || t.Kind == "CronJob"
	}
	return t.APIVersion == "v1" && t.Kind == "ReplicationController"
}

func (r *reader) readWorkload(src sourceObject, kind string) {
	var o workloadObject
	if !r.decoder.decodeObject(&src, kind, &o, "spec", "status") {
		return
	}
	w := workload{kind: kind, owner: metav1.GetControllerOf(&o), replicas: replicasOrDefault(o.Spec.Replicas)}
	w.hasGeneratedName = o.GenerateName != ""
	template := o.Spec.Template
	switch kind {
	case "Job":
		w.replicas, w.finished = max(1, replicasOrDefault(o.Spec.Parallelism)), o.jobFinished()
	case "CronJob":
		template, w.replicas = o.Spec.JobTemplate.Spec.Template, max(1, replicasOrDefault(o.Spec.JobTemplate.Spec.Parallelism))
	case "DaemonSet":
		w.replicas = 2 // a DaemonSet has one pod per node; only "more than one" matters here
	}
	p, err := convertPod(&corev1.Pod{ObjectMeta: template.ObjectMeta, Spec: template.Spec})
	if err != nil {
		r.decoder.addFieldError(src, "", err.Error())
		return
	}
	p.Namespace, p.Name = o.Namespace, o.Name
	p.declared = r.podDeclarations(src, kind)
	w.template, w.labels = p, [2]map[string]string{o.podLabels(kind, p.Labels, 0), o.podLabels(kind, p.Labels, 1)}
	r.objects.workloads = append(r.objects.workloads, w)
	r.suggest.Templates[suggest.Target{Namespace: o.Namespace, Workload: kind + "/" + o.Name}] = podtemplate.Convert(template, o.Spec.ServiceName)
}

// jobFinished reports whether the object is a Job that has completed or failed.
func (o *workloadObject) jobFinished() bool {
	for _, c := range o.Status.Conditions {
		if (c.Type == "Complete" || c.Type == "Failed") && c.Status == "True" {
			return true
		}
	}
	return false
}

// replicasOrDefault returns *n, or 1 if n is nil.
func replicasOrDefault(n *int32) int32 {
	if n == nil {
		return 1
	}
	return *n
}

// scaleUpIdleWorkloads gives one replica to each workload that has none in either version, because an autoscaler or a
// user can start it without a further change to the manifests.
func scaleUpIdleWorkloads(versions ...*objectSet) {
	running := map[string]bool{}
	for _, o := range versions {
		for _, w := range o.workloads {
			running[w.key()] = running[w.key()] || w.replicas > 0
		}
	}
	for _, o := range versions {
		for i, w := range o.workloads {
			if !running[w.key()] {
				o.workloads[i].replicas = 1
			}
		}
	}
}

func (w workload) key() string { return objectKey(w.kind, w.template.Namespace, w.template.Name) }

// addPlaceholderPods adds a representative pod for each workload that has none of its pods in the input. It calls
// onRepresented for each workload that its owner or its pods represent instead.
func (o *objectSet) addPlaceholderPods(isOwnerInInput func(workload) bool, onRepresented func(workload)) noteList {
	slices.SortFunc(o.workloads, workload.compare)
	names, byLabel := map[identity.PodKey]bool{}, labelindex.Pods{}
	for i, p := range o.pods {
		names[p.Key()] = true
		byLabel.Add(i, p.Namespace, p.Labels)
	}
	var singleCount, replicatedCount, withPods, skipped int
	for _, w := range o.workloads {
		scaled := o.autoscaled[w.key()]
		w.template.replicated = !w.template.hostNetwork && (w.replicas > 1 || scaled)
		switch {
		case isOwnerInInput(w):
			onRepresented(w)
			continue
		case slices.ContainsFunc(byLabel.Candidates(w.template.Namespace, w.podSelector()), func(i int) bool { return w.ownsPod(o.pods[i]) }):
			onRepresented(w)
			withPods++
			continue
		case w.replicas == 0 || w.finished:
			skipped++
			continue
		case w.template.replicated:
			replicatedCount++
		default:
			singleCount++
		}
		o.pods = append(o.pods, w.placeholderPod(names))
	}
	var out noteList
	out.addCount("workloads without pods in the input, each represented by one pod", singleCount)
	out.addCount("replicated workloads without pods in the input, each represented by one pod (two for traffic between replicas)", replicatedCount)
	out.addCount("workloads represented by their pods in the input", withPods)
	out.addCount("skipped workloads that have finished or have zero replicas", skipped)
	return out
}

// placeholderPod returns a representative pod with the workload's name. If that name is taken, it appends the kind.
func (w workload) placeholderPod(names map[identity.PodKey]bool) parsedPod {
	p := w.template
	p.Labels, p.replicaLabels = w.labels[0], w.labels[1]
	p.owner, p.isPlaceholder = &metav1.OwnerReference{Kind: w.kind, Name: p.Name}, true
	withKind := p.Name + "-" + strings.ToLower(w.kind)
	for i := 1; names[p.Key()]; i++ {
		if p.Name = withKind; i > 1 {
			p.Name = fmt.Sprintf("%s-%d", withKind, i)
		}
	}
	names[p.Key()] = true
	return p
}

// compare orders workloads by name. Workloads with the same generateName are ordered by their content.
func (w workload) compare(other workload) int {
	if order := strings.Compare(w.template.Key().String(), other.template.Key().String()); order != 0 {
		return order
	}
	return strings.Compare(w.content(), other.content())
}

func (w workload) content() string {
	return fmt.Sprint(w.kind, " ", identity.MakeLabels(w.template.Labels), " ", w.replicas, w.template.Ports)
}

// readAutoscaler records that an autoscaler's target may have several pods. An invalid autoscaler is ignored.
func (r *reader) readAutoscaler(src sourceObject) {
	var o struct {
		Metadata struct {
			Namespace string `yaml:"namespace"`
		} `yaml:"metadata"`
		Spec struct {
			Target struct {
				Kind string `yaml:"kind"`
				Name string `yaml:"name"`
			} `yaml:"scaleTargetRef"`
			MaxReplicas int `yaml:"maxReplicas"`
		} `yaml:"spec"`
	}
	if err := src.node.Decode(&o); err == nil && o.Spec.MaxReplicas > 1 {
		r.objects.autoscaled[objectKey(o.Spec.Target.Kind, cmp.Or(o.Metadata.Namespace, r.decoder.defaultNamespace), o.Spec.Target.Name)] = true
	}
}

// isOwnerInInput reports whether the workload's owner, such as the Deployment of a ReplicaSet, is also in the input.
// The workload then needs no placeholder pod of its own.
func (d *objectDecoder) isOwnerInInput(w workload) bool {
	return w.owner != nil && d.seenObjects[objectKey(w.owner.Kind, w.template.Namespace, w.owner.Name)].location != ""
}

// podSelector matches at least the pods for which ownsPod is true.
func (w workload) podSelector() labels.Selector {
	return labels.SelectorFromValidatedSet(identity.WorkloadLabels(w.template.Labels))
}

// ownsPod reports whether p is one of the workload's running pods. A pod with an owner reference must be owned by the
// workload, and must have at least the template's labels, because admission may add more. A pod without an owner
// reference must have exactly the template's labels, ignoring those that controllers add.
func (w workload) ownsPod(p parsedPod) bool {
	template := w.template.Labels
	switch {
	case p.finished:
		return false
	case p.owner == nil:
		return len(template) > 0 && maps.Equal(identity.WorkloadLabels(p.Labels), identity.WorkloadLabels(template))
	case !w.matchesOwner(*p.owner):
		return false
	}
	for key, value := range template {
		if has, ok := p.Labels[key]; !ok || has != value {
			return false
		}
	}
	return true
}

// matchesOwner reports whether a pod's owner is the workload itself, or the ReplicaSet or Job that the workload
// created. Such an intermediate object is recognized by its name: the workload's name, a hyphen, and a suffix without
// hyphens.
func (w workload) matchesOwner(owner metav1.OwnerReference) bool {
	between := map[string]string{"Deployment": "ReplicaSet", "Rollout": "ReplicaSet", "DeploymentConfig": "ReplicationController", "CronJob": "Job"}[w.kind]
	if between == "" {
		return owner.Kind == w.kind && owner.Name == w.template.Name
	}
	suffix, ok := strings.CutPrefix(owner.Name, w.template.Name+"-")
	return ok && owner.Kind == between && !strings.Contains(suffix, "-")
}
