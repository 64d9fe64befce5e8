package whycmd

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
)

func TestProxyModeOrAHostnameWithoutAnIPIndicatesAProxy(t *testing.T) {
	type ingresses = []corev1.LoadBalancerIngress
	for name, tt := range map[string]struct {
		status ingresses
		want   bool
	}{
		"pending":         {nil, false},
		"IP":              {ingresses{{IP: "203.0.113.9"}}, false},
		"hostname and IP": {ingresses{{Hostname: "lb.example.com"}, {IP: "203.0.113.9"}}, false},
		"hostname":        {ingresses{{Hostname: "lb.example.com"}}, true},
		"ipMode: Proxy":   {ingresses{{IP: "203.0.113.9", IPMode: new(corev1.LoadBalancerIPModeProxy)}}, true},
	} {
		var s corev1.Service
		s.Spec.Type, s.Status.LoadBalancer.Ingress = corev1.ServiceTypeLoadBalancer, tt.status
		if got := convertService(&s, nil).IsProxied; got != tt.want {
			t.Errorf("%s: got IsProxied %t, want %t", name, got, tt.want)
		}
	}
}
