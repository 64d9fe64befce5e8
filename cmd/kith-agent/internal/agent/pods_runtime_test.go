package agent

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"

	localpodkube "github.com/kithnet/kith/cmd/kith-agent/internal/localpod/kube"
	"github.com/kithnet/kith/cni"
)

func TestOnlyAddOfCRIOWaitsForHostPortsOfPodSpec(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "ns", Name: "vpn", UID: "old"}}
		client, pc := fake.NewClientset(pod), newTestAgent().pods
		var err error
		if pc.podWatch, err = localpodkube.New(client, pc.node, pc.changed.Notify); err != nil {
			t.Fatal(err)
		}
		go func() { _ = pc.podWatch.Run(t.Context()) }()
		hostPorts := func(runtime string) ([]cni.HostPort, error) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			pc.runtime = func() string { return runtime }
			return pc.hostPortsOf(ctx, cni.Pod{Namespace: "ns", Name: "vpn", UID: "new"})
		}
		if _, err := hostPorts("containerd://2.1.0"); err != nil {
			t.Errorf("containerd: got %v, want no wait", err)
		}
		if _, err := hostPorts("cri-o://1.33.0"); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("CRI-O, while the watch has only the pod's predecessor: got %v, want a timeout", err)
		}
		pod.UID = "new"
		pod.Spec.Containers = []corev1.Container{{Ports: []corev1.ContainerPort{{HostPort: 51820, Protocol: corev1.ProtocolUDP}}}}
		time.AfterFunc(time.Second, func() {
			if _, err := client.CoreV1().Pods("ns").Update(t.Context(), pod, metav1.UpdateOptions{}); err != nil {
				t.Error(err)
			}
		})
		if got, err := hostPorts("cri-o://1.33.0"); len(got) != 1 || got[0].String() != "51820/UDP" {
			t.Errorf("CRI-O, with a late watch: got %v and error %v, want 51820/UDP", got, err)
		}
	})
}
