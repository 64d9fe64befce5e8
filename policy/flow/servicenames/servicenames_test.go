package servicenames

import (
	"net/netip"
	"testing"
	"testing/synctest"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"
)

func newService(name string, port, nodePort int32, clusterIPs ...string) *corev1.Service {
	return &corev1.Service{
		ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: name},
		Spec:       corev1.ServiceSpec{ClusterIPs: clusterIPs, Ports: []corev1.ServicePort{{Protocol: "TCP", Port: port, NodePort: nodePort}}},
	}
}

func checkLookups(t *testing.T, x *Index, want map[string]string) {
	t.Helper()
	for destination, name := range want {
		if got := x.Lookup("TCP", netip.MustParseAddrPort(destination)); got != name {
			t.Errorf("%s: got %q, want %q", destination, got, name)
		}
	}
}

func TestLookupFollowsEveryKindOfServiceAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		web, mail, thief := newService("web", 80, 30080, "10.96.0.1", "fd00::1"), newService("mail", 25, 0, "10.96.0.2"), newService("thief", 80, 0, "10.96.0.3")
		web.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{Hostname: "lb.example"}, {IP: "192.0.2.1"}, {IP: "192.0.2.2"}}
		mail.Spec.ExternalIPs = []string{"192.0.2.1", "192.0.2.1"}
		thief.Spec.ExternalIPs = []string{"10.96.0.1", "192.0.2.2"}
		client := fake.NewSimpleClientset(web, mail, thief, newService("headless", 80, 0, "None"))
		x := New(client)
		go func() { _ = x.Run(t.Context()) }()
		synctest.Wait()
		checkLookups(t, x, map[string]string{
			"10.96.0.1:80": "shop/web", "[fd00::1]:80": "shop/web", "172.18.0.1:30080": "shop/web", "172.18.0.1:8080": "",
			"192.0.2.1:80": "shop/web", "192.0.2.1:25": "shop/mail", "192.0.2.1:26": "", "192.0.2.2:80": "",
		})
		if got := x.Lookup("UDP", netip.MustParseAddrPort("172.18.0.1:30080")); got != "" {
			t.Errorf("a TCP node port matches UDP: got %q", got)
		}

		services := client.CoreV1().Services("shop")
		if _, err := services.Update(t.Context(), newService("mail", 25, 30080, "10.96.0.2"), metav1.UpdateOptions{}); err != nil {
			t.Fatal(err)
		}
		if err := services.Delete(t.Context(), "web", metav1.DeleteOptions{}); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		checkLookups(t, x, map[string]string{"[fd00::1]:80": "", "192.0.2.1:25": "", "192.0.2.2:80": "shop/thief", "172.18.0.1:30080": "shop/mail"})
	})
}
