package suggestcmd

import (
	"bytes"
	"fmt"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
)

func TestDraftOpensNoPortOfAClusterComponent(t *testing.T) {
	selector, err := parseNodeSelector("role!=db,edge=true")
	if err != nil {
		t.Fatal(err)
	}
	d, e := newFirewallDraft(selector), agentapi.HostExposure{ManagementPorts: []uint16{22}}
	for _, address := range kithtest.AddrPorts("[::]:22", "[::]:179", "[::]:10250") {
		e.Listeners = append(e.Listeners, agentapi.Listener{Protocol: "TCP", Address: address})
	}
	d.addNode("n1", e)
	d.addService(&corev1.Service{Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, Ports: []corev1.ServicePort{{Port: 22}, {Port: 10250}, {Port: 9100, NodePort: 30001}}}})
	d.addPod(&corev1.Pod{Spec: corev1.PodSpec{Containers: []corev1.Container{{Ports: []corev1.ContainerPort{{HostPort: 53, Protocol: "UDP"}, {HostPort: 81, HostIP: "127.0.0.1"}, {}}}}}})
	found, err := manifest.Read(manifest.Source{Paths: []string{"-"}, Stdin: bytes.NewReader(d.YAML()), NodeFirewalls: true})
	if err != nil {
		t.Fatalf("%v\n%s", err, d.YAML())
	}
	const want = "true edge=true,role notin (db) [{0 [0.0.0.0/0 ::/0] [] [9100/TCP]} {1 [0.0.0.0/0 ::/0] [] [30001/TCP]} {2 [0.0.0.0/0 ::/0] [] [53/UDP]} {3 [0.0.0.0/0 ::/0] [] [179/TCP]}]"
	if f := found.NodeFirewalls[0]; fmt.Sprint(f.Audit, f.Selector, f.Rules) != want || f.Manifest.Object["explicit"] != true {
		t.Errorf("got %v, want an explicit object with %s", f.NodeFirewall, want)
	}
}

func TestDraftKeepsSourceRangesAndNamesALoadBalancerOnPort22(t *testing.T) {
	selector, _ := parseNodeSelector("")
	d := newFirewallDraft(selector)
	d.addNode("n1", agentapi.HostExposure{ManagementPorts: []uint16{22}})
	d.addService(&corev1.Service{
		Spec:   corev1.ServiceSpec{Type: corev1.ServiceTypeLoadBalancer, LoadBalancerSourceRanges: []string{" 198.51.100.0/24"}, Ports: []corev1.ServicePort{{Port: 22}, {Port: 5432, NodePort: 30001}}},
		Status: corev1.ServiceStatus{LoadBalancer: corev1.LoadBalancerStatus{Ingress: []corev1.LoadBalancerIngress{{IP: "192.0.2.100"}}}},
	})
	found, err := manifest.Read(manifest.Source{Paths: []string{"-"}, Stdin: bytes.NewReader(d.YAML()), NodeFirewalls: true})
	const want = "[{0 [198.51.100.0/24] [] [5432/TCP]} {1 [198.51.100.0/24] [192.0.2.100/32] [22/TCP]} {2 [198.51.100.0/24] [] [30001/TCP]}]"
	if err != nil || fmt.Sprint(found.NodeFirewalls[0].Rules) != want {
		t.Errorf("got %v and\n%s\nwant the rules %s", err, d.YAML(), want)
	}
}

func TestDraftNamesHostNetworkPodsAndLeavesTheirMetricsClosed(t *testing.T) {
	selector, _ := parseNodeSelector("")
	d, e := newFirewallDraft(selector), agentapi.HostExposure{}
	for _, address := range kithtest.AddrPorts("[::]:179", "[::]:7472", "[::]:9120") {
		e.Listeners = append(e.Listeners, agentapi.Listener{Protocol: "TCP", Address: address})
	}
	d.addNode("n1", e)
	speaker := corev1.Pod{Spec: corev1.PodSpec{HostNetwork: true, Containers: []corev1.Container{{Ports: []corev1.ContainerPort{
		{Name: "bgp", ContainerPort: 179, HostPort: 179}, {Name: "monitoring", ContainerPort: 7472}, {Name: "metricshttps", ContainerPort: 9120},
	}}}}}
	speaker.Namespace, speaker.Name = "lb", "speaker"
	d.addPod(&speaker)
	for _, want := range []string{
		"    - {port: 179, protocol: TCP} # lb/speaker on n1\n",
		"# - {port: 7472, protocol: TCP} # lb/speaker on n1; a rule would expose metrics",
		"# - {port: 9120, protocol: TCP} # lb/speaker on n1; a rule would expose metrics",
	} {
		if !bytes.Contains(d.YAML(), []byte(want)) {
			t.Errorf("got\n%s\nwant %q", d.YAML(), want)
		}
	}
}
