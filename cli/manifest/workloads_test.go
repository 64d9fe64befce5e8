package manifest

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// TestReplicatedWorkloadsGetTwoPods checks that a workload with several replicas is represented by two placeholder
// pods, so that traffic between replicas can be distinguished from a pod's traffic to itself.
func TestReplicatedWorkloadsGetTwoPods(t *testing.T) {
	for _, tt := range []struct {
		kind, spec string
		replicated bool
	}{
		{"Deployment", "replicas: 2,", true}, {"Deployment", "replicas: 1,", false}, {"Deployment", "", false}, {"StatefulSet", "replicas: 3,", true},
		{"ReplicaSet", "replicas: 3,", true}, {"DaemonSet", "", true}, {"Job", "", false}, {"Job", "parallelism: 2,", true}, {"CronJob", "", false}, {"CronJob", "parallelism: 2,", true},
	} {
		api, spec := "apps/v1", "{"+tt.spec+" template: {metadata: {labels: {app: a}}}}"
		switch tt.kind {
		case "Job":
			api = "batch/v1"
		case "CronJob":
			api, spec = "batch/v1", "{jobTemplate: {spec: "+spec+"}}"
		}
		found := mustRead(t, fmt.Sprintf("{apiVersion: %s, kind: %s, metadata: {name: w}, spec: %s}", api, tt.kind, spec))
		if several := len(found.Endpoints[0].ReplicaAddresses) == 1; len(found.Endpoints) != 1 || found.Endpoints[0].Name != "default/w" || several != tt.replicated || several != (len(found.Cluster.Pods) == 2) {
			t.Errorf("%s %s: ends %v, pods %v", tt.kind, tt.spec, found.Endpoints, found.Cluster.Pods)
		}
	}
}

// TestAutoscaledWorkloadGetsTwoPods checks that a workload counts as replicated if an autoscaler may scale it above one
// pod.
func TestAutoscaledWorkloadGetsTwoPods(t *testing.T) {
	const web = "{apiVersion: apps/v1, kind: Deployment, metadata: {name: web, namespace: a}, spec: {template: {metadata: {labels: {app: web}}}}}\n---\n"
	const scaler = "{apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: web, namespace: %s}, spec: {scaleTargetRef: {kind: Deployment, name: web}, maxReplicas: %d}}"
	for _, tt := range []struct {
		namespace   string
		maxReplicas int
		replicated  bool
	}{{"a", 5, true}, {"a", 1, false}, {"b", 5, false}} {
		found := mustRead(t, web+fmt.Sprintf(scaler, tt.namespace, tt.maxReplicas))
		if several := len(found.Endpoints[0].ReplicaAddresses) > 0; several != tt.replicated {
			t.Errorf("%v: twin %v", tt, found.Endpoints[0].ReplicaAddresses)
		}
	}
}

// TestPlaceholderPodIsOmittedOnlyIfWorkloadHasOwnPodsOrFinished checks that a workload is represented by a placeholder
// pod unless it has finished or its own running pods are in the input. A note must report either exception.
func TestPlaceholderPodIsOmittedOnlyIfWorkloadHasOwnPodsOrFinished(t *testing.T) {
	const web = "{apiVersion: apps/v1, kind: Deployment, metadata: {name: web, namespace: a}, spec: {template: {metadata: {labels: {app: web}}}}}"
	const job = "{apiVersion: batch/v1, kind: Job, metadata: {name: once, namespace: a}, spec: {template: {metadata: {labels: {app: once}}}}, status: {conditions: [{type: %s, status: 'True'}]}}"
	const set = "{apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: web-5f, namespace: a, ownerReferences: [{kind: Deployment, name: web, controller: true}]}, spec: {template: {metadata: {labels: {app: web, pod-template-hash: 5f}}}}}"
	pod := func(labels, owner, phase string) string {
		return fmt.Sprintf("{apiVersion: v1, kind: Pod, metadata: {name: p, namespace: a, labels: {%s}, ownerReferences: [%s]}, status: {phase: %s}}", labels, owner, phase)
	}
	const there, none = "workloads represented by their pods in the input: 1", "skipped workloads that have finished or have zero replicas: 1"
	for _, tt := range []struct{ name, workload, more, ends, note string }{
		{"owned pod", web, pod("app: web, pod-template-hash: 5f", "{kind: ReplicaSet, name: web-5f, controller: true}", "Running"), "[a/p]", there},
		{"owned pod with additional labels", web, pod("app: web, mesh: x", "{kind: ReplicaSet, name: web-5f, controller: true}", "Running"), "[a/p]", there},
		{"owned pod with outdated labels", web, pod("app: old", "{kind: ReplicaSet, name: web-5f, controller: true}", "Running"), "[a/p a/web]", ""},
		{"pod of another Deployment", web, pod("app: web", "{kind: ReplicaSet, name: web-api-5f, controller: true}", "Running"), "[a/p a/web]", ""},
		{"pod whose owner has another kind", web, pod("app: web", "{kind: Job, name: web-5f, controller: true}", "Running"), "[a/p a/web]", ""},
		{"unowned pod with the template's labels", web, pod("app: web, pod-template-hash: 5f", "", "Running"), "[a/p]", there},
		{"unowned pod with additional labels", web, pod("app: web, role: db", "", "Running"), "[a/p a/web]", ""},
		{"failed pod", web, pod("app: web", "", "Failed"), "[a/web]", "skipped terminated pods: 1"},
		{"Deployment with its ReplicaSet", web, set, "[a/web]", ""},
		{"ReplicaSet without its Deployment", set, "", "[a/web-5f]", ""},
		{"suspended Job", fmt.Sprintf(job, "Suspended"), "", "[a/once]", ""},
		{"a Job that is complete", fmt.Sprintf(job, "Complete"), pod("app: once", "", "Succeeded") + "\n---\n" + web, "[a/web]", none},
		{"a Job that failed", fmt.Sprintf(job, "Failed"), web, "[a/web]", none},
	} {
		found := mustRead(t, tt.workload+"\n---\n"+tt.more)
		var endpoints []string
		for _, e := range found.Endpoints {
			endpoints = append(endpoints, e.Name)
		}
		if fmt.Sprint(endpoints) != tt.ends || tt.note != "" && !slices.Contains(found.Notes, tt.note) {
			t.Errorf("%s: ends %v, want %s; notes %q, want %q", tt.name, endpoints, tt.ends, found.Notes, tt.note)
		}
	}
}

// TestGenerateNameIsAllowedOnlyForWorkloads checks that a Job may use generateName, but a policy may not.
func TestGenerateNameIsAllowedOnlyForWorkloads(t *testing.T) {
	const job = "{apiVersion: batch/v1, kind: Job, metadata: {generateName: migrate-, namespace: a}, spec: {template: {metadata: {labels: {app: m}}}}}"
	if found := mustRead(t, job); len(found.Endpoints) != 1 || found.Endpoints[0].Name != "a/migrate" {
		t.Errorf("ends %v", found.Endpoints)
	}
	// Two Jobs with the same generateName get distinct pod names, which do not depend on the order of the Jobs in the
	// input.
	other := strings.Replace(job, "app: m", "app: a", 1)
	for _, text := range []string{job + "\n---\n" + other, other + "\n---\n" + job} {
		found := mustRead(t, text)
		if got := fmt.Sprintf("%s %v %s %v", found.Endpoints[0].Name, found.Endpoints[0].Labels["app"], found.Endpoints[1].Name, found.Endpoints[1].Labels["app"]); got != "a/migrate a a/migrate-job m" {
			t.Errorf("ends %s", got)
		}
	}
	if _, err := readText("{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {generateName: a-}}"); err == nil || !strings.Contains(err.Error(), "metadata.name: is missing") {
		t.Errorf("got error %v, want a missing name", err)
	}
}

func TestDNSCacheIsFoundByItsPods(t *testing.T) {
	const daemonSet = "{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: w}, spec: {template: {metadata: {labels: {%s}}, spec: {hostNetwork: true}}}}"
	for label, want := range map[string]bool{
		"k8s-app: node-local-dns": true, "k8s-app: nodelocaldns": true, "app.kubernetes.io/name: node-local-dns": true, "k8s-app: kube-proxy": false,
	} {
		if got := mustRead(t, fmt.Sprintf(daemonSet, label)).HasDNSCache(); got != want {
			t.Errorf("%s: got %t, want %t", label, got, want)
		}
	}
}
