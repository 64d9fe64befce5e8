package agent

import (
	"errors"
	"fmt"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"

	localpodkube "github.com/kithnet/kith/agent/localpod/kube"
	"github.com/kithnet/kith/cni"
)

func TestAddOfCRIOFindsHostPortsOfPodSpecDespiteSilentWatch(t *testing.T) {
	spec := corev1.PodSpec{Containers: []corev1.Container{{Ports: []corev1.ContainerPort{{HostPort: 51820, Protocol: corev1.ProtocolUDP}}}}}
	client := fake.NewClientset(
		&corev1.Pod{Spec: spec, ObjectMeta: metav1.ObjectMeta{Namespace: "ns", Name: "vpn", UID: "1"}},
		&corev1.Pod{Spec: spec, ObjectMeta: metav1.ObjectMeta{
			Namespace: "ns", Name: "static", UID: "2", Annotations: map[string]string{corev1.MirrorPodAnnotationKey: "3"},
		}})
	pc := newTestAgent().pods
	pc.podWatch = localpodkube.New(client, pc.node, pc.changed.Notify) // is not run
	for _, tt := range []struct {
		runtime, name, uid, want string
		wantErr                  error
	}{
		{"cri-o://1.33.0", "vpn", "1", "[51820/UDP]", nil},
		{"cri-o://1.33.0", "static", "3", "[51820/UDP]", nil},
		{"cri-o://1.33.0", "vpn", "deleted", "[]", cni.ErrUnavailable},
		{"containerd://2.1.0", "vpn", "deleted", "[]", nil},
	} {
		pc.runtime = func() string { return tt.runtime }
		got, err := pc.hostPortsOf(t.Context(), cni.Pod{Namespace: "ns", Name: tt.name, UID: tt.uid})
		if fmt.Sprint(got) != tt.want || !errors.Is(err, tt.wantErr) {
			t.Errorf("%s, pod %s with UID %s: got %v and error %v, want %s and %v", tt.runtime, tt.name, tt.uid, got, err, tt.want, tt.wantErr)
		}
	}
}
