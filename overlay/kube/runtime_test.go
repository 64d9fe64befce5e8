package kube

import (
	"log/slog"
	"testing"

	"k8s.io/client-go/kubernetes/fake"
)

func TestRuntimeOfLocalNodeIsFollowed(t *testing.T) {
	n := New(fake.NewClientset(), "a", slog.New(slog.DiscardHandler))
	changed := n.RuntimeChanged()
	cached := map[string]any{}
	for _, step := range []struct {
		node, runtime, want string
		wantSignal          bool
	}{
		{"b", "cri-o://1.33.0", "", false},
		{"a", "containerd://1.7.27", "containerd://1.7.27", true},
		{"a", "containerd://1.7.27", "containerd://1.7.27", false},
		{"a", "containerd://2.1.0", "containerd://2.1.0", true},
	} {
		node := sampleNode()
		node.Name, node.Status.NodeInfo.ContainerRuntimeVersion = step.node, step.runtime
		stripped, _ := n.stripNode(node)
		if err := n.informer.GetStore().Update(stripped); err != nil {
			t.Fatal(err)
		}
		n.handleChange(cached[step.node], stripped)
		cached[step.node] = stripped
		signaled := len(changed) > 0
		if signaled {
			<-changed
		}
		if got := n.Runtime(); got != step.want || signaled != step.wantSignal {
			t.Errorf("%s on node %s: got %q and signal %t, want %q and %t", step.runtime, step.node, got, signaled, step.want, step.wantSignal)
		}
	}
}
