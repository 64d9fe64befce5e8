package whycmd

import (
	"errors"
	"reflect"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/manifest"
)

const wholePods = `
- metadata: {namespace: shop, name: web, labels: {app: web}, ownerReferences: [{kind: ReplicaSet, name: web-1, controller: true}]}
  spec:
    nodeName: n1
    serviceAccountName: web
    automountServiceAccountToken: true
    dnsConfig: {nameservers: [192.0.2.53]}
    initContainers: [{name: proxy, restartPolicy: Always, ports: [{name: admin, containerPort: 9000}]}]
    containers:
    - name: web
      image: web
      command: [web, "--cache=redis://cache.shop:6379"]
      args: [--api, "http://api.shop:80"]
      env: [{name: DB_URL, value: "postgres://db.data:5432"}, {name: A, valueFrom: {configMapKeyRef: {name: a, key: b}}}]
      envFrom: [{configMapRef: {name: settings}}]
      ports: [{name: http, containerPort: 80, hostPort: 8080}]
      resources: {limits: {cpu: 1}}
    volumes: [{name: a, configMap: {name: c}}, {name: b, projected: {sources: [{configMap: {name: d}}]}}, {name: c, emptyDir: {}}]
  status:
    podIPs: [{ip: 10.244.1.2}]
    hostIP: 192.0.2.1
    conditions: [{type: Initialized, status: "True"}, {type: Ready, status: "True"}]
    containerStatuses: [{name: a, state: {running: {}}}, {name: b, state: {waiting: {reason: CrashLoopBackOff}}}]
- metadata: {namespace: shop, name: unscheduled}
  spec: {dnsPolicy: Default, serviceAccountName: web, automountServiceAccountToken: false}
  status: {conditions: [{type: PodScheduled, status: "False", message: no room}]}
- metadata: {namespace: shop, name: evicted}
  status: {phase: Failed, reason: Evicted, initContainerStatuses: [{name: a, state: {terminated: {exitCode: 1}}}]}
- metadata: {namespace: shop, name: host}
  spec: {nodeName: n1, hostNetwork: true}
  status: {podIP: 192.0.2.1, hostIPs: [{ip: 192.0.2.1}]}
`

const wholeNode = `
apiVersion: v1
kind: Node
metadata: {name: n1, labels: {zone: a}}
spec: {podCIDRs: [10.244.1.0/24]}
status:
  addresses: [{type: InternalIP, address: 192.0.2.1}]
  conditions: [{type: Ready, status: Unknown, reason: Silent}, {type: DiskPressure, status: "True"}, {type: PIDPressure, status: "False"}]
  images: [{names: [web]}]
`

func TestTrimmedObjectsGiveTheSameModels(t *testing.T) {
	var pods, trimmedPods []corev1.Pod
	var node corev1.Node
	if err := errors.Join(yaml.UnmarshalStrict([]byte(wholePods), &pods), yaml.UnmarshalStrict([]byte(wholeNode), &node)); err != nil {
		t.Fatal(err)
	}
	for i := range pods {
		pods[i].SetGroupVersionKind(corev1.SchemeGroupVersion.WithKind("Pod"))
		trimmedPods = append(trimmedPods, cluster.TrimPod(&pods[i]))
	}
	models := func(pods []corev1.Pod, node corev1.Node) map[string]any {
		var s cluster.Snapshot
		podsErr := encodeList(&s.Pods, pods)
		withoutNodes, tenantErr := ToWhySnapshot(s)
		nodesErr := encodeList(&s.Nodes, []corev1.Node{node})
		withNodes, whyErr := ToWhySnapshot(s)
		source := manifest.LiveSource(s.Manifests())
		source.Lint = true
		found, readErr := manifest.Read(source)
		if err := errors.Join(podsErr, tenantErr, nodesErr, whyErr, readErr); err != nil {
			t.Fatal(err)
		}
		return map[string]any{"why": withNodes, "why without Nodes": withoutNodes, "lint": found.Lint, "catalog": found.Catalog, "notes": found.Notes}
	}
	got := models(trimmedPods, cluster.TrimNode(&node))
	for name, want := range models(pods, node) {
		if !reflect.DeepEqual(got[name], want) {
			t.Errorf("%s: got %+v, want %+v", name, got[name], want)
		}
	}
}
