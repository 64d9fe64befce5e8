package kube

import (
	"maps"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"
)

func TestProbeRatesCoverEveryConnectionOfTheKubelet(t *testing.T) {
	var p corev1.Pod
	err := yaml.Unmarshal([]byte(`
spec:
  initContainers: [{readinessProbe: {grpc: {port: 9000}, periodSeconds: 1}}]
  containers:
  - ports: [{name: http, containerPort: 8080}]
    livenessProbe: {httpGet: {port: http}, periodSeconds: 4}
    readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}
    startupProbe: {httpGet: {port: 8081}, periodSeconds: 1}
    lifecycle: {preStop: {httpGet: {port: 8082}}}
  - livenessProbe: {exec: {command: ["true"]}}
`), &p)
	if err != nil {
		t.Fatal(err)
	}
	if got, want := toLocalPod(&p).ProbeRates, (map[uint16]float64{9000: 1, 8080: 0.75, 8081: 0, 8082: 0}); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
