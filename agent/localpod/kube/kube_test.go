package kube

import (
	"net/netip"
	"reflect"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/agent/localpod"
	"github.com/kithnet/kith/cni"
)

func TestAPIPodIsConvertedToLocalPod(t *testing.T) {
	for text, want := range map[string]*localpod.Pod{
		`spec: {hostNetwork: true}`:                                                  nil,
		`status: {phase: Succeeded}`:                                                 nil,
		`status: {podIPs: [{ip: 10.1.0.2}]}`:                                         {NeedsAttachment: true, Addresses: []netip.Addr{netip.MustParseAddr("10.1.0.2")}},
		`metadata: {deletionTimestamp: "2026-01-01T00:00:00Z"}`:                      {},
		`metadata: {annotations: {v1.multus-cni.io/default-network: other}}`:         {},
		`status: {conditions: [{type: PodReadyToStartContainers, status: "False"}]}`: {},
		`spec: {containers: [{ports: [{containerPort: 1}, {containerPort: 2, hostPort: 3, protocol: UDP}, {hostPort: 4, hostIP: bad}]}]}`: {
			NeedsAttachment: true, HostPorts: []cni.HostPort{{Protocol: "udp", Port: 3, ContainerPort: 2}},
		},
	} {
		var p corev1.Pod
		if err := yaml.Unmarshal([]byte(text), &p); err != nil {
			t.Fatal(err)
		}
		if want != nil {
			want.ProbeRates = map[uint16]float64{}
		}
		if got := toLocalPod(&p); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, want %+v", text, got, want)
		}
	}
}
