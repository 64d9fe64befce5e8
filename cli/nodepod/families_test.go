package nodepod

import (
	"net/netip"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"

	"github.com/kithnet/kith/cli/internal/cluster"
)

func TestClientConnectsOnlyInTheFamiliesOfItsNode(t *testing.T) {
	node := func(name string, podCIDRs ...string) *corev1.Node {
		return &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: name}, Spec: corev1.NodeSpec{PodCIDRs: podCIDRs}}
	}
	api := fake.NewClientset(node("ipv4", "10.244.1.0/24"), node("ipv6", "fd00:2::/64"), node("dual", "10.244.3.0/24", "fd00:3::/64"))
	r := &Runner{client: &cluster.Client{API: api}}
	both := []netip.AddrPort{netip.MustParseAddrPort("10.244.0.5:80"), netip.MustParseAddrPort("[fd00::5]:80")}
	for name, want := range map[string][]netip.AddrPort{"ipv4": both[:1], "ipv6": both[1:], "dual": both, "unreadable": both} {
		if got, err := r.inPodFamilies(t.Context(), name, both); err != nil || !slices.Equal(got, want) {
			t.Errorf("node %s: got %v (%v), want %v", name, got, err, want)
		}
	}
	if got, err := r.inPodFamilies(t.Context(), "ipv4", both[1:]); err == nil {
		t.Errorf("no shared family: got %v, want an error", got)
	}
}
