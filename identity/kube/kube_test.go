package kube

import (
	"context"
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/identity"
)

func parsePod(t *testing.T, text string) *corev1.Pod {
	t.Helper()
	p := &corev1.Pod{}
	if err := yaml.Unmarshal([]byte(text), p); err != nil {
		t.Fatal(err)
	}
	return p
}

func TestPodConversionExtractsIPsNodeUIDAndNamedPorts(t *testing.T) {
	v4, v6 := netip.MustParseAddr("10.0.0.1"), netip.MustParseAddr("fd00::1")
	tests := []struct {
		name, pod string
		want      identity.Pod
	}{
		{"running", `{metadata: {namespace: a, name: b, uid: u, labels: {x: z}}, status: {phase: Running, podIP: 10.0.0.1, podIPs: [{ip: 10.0.0.1}, {ip: "fd00::1"}]}}`,
			identity.Pod{Namespace: "a", Name: "b", UID: "u", Labels: map[string]string{"x": "z"}, Addresses: []netip.Addr{v4, v6}}},
		{"one address", `{metadata: {name: b}, status: {podIP: 10.0.0.1}}`, identity.Pod{Name: "b", Addresses: []netip.Addr{v4}}},
		{"no address yet", `{metadata: {name: b}, status: {phase: Pending}}`, identity.Pod{Name: "b"}},
		{"host network", `{metadata: {name: b}, spec: {hostNetwork: true}, status: {podIP: 10.0.0.1, podIPs: [{ip: 10.0.0.1}]}}`, identity.Pod{Name: "b"}},
		{"node", `{metadata: {name: b}, spec: {nodeName: n1}}`, identity.Pod{Name: "b", Node: "n1"}},
		{"host-network pod has no node", `{metadata: {name: b}, spec: {nodeName: n1, hostNetwork: true}}`, identity.Pod{Name: "b"}},
		{"terminated pod has no node", `{metadata: {name: b}, spec: {nodeName: n1}, status: {phase: Failed}}`, identity.Pod{Name: "b"}},
		{"succeeded", `{metadata: {name: b}, status: {phase: Succeeded, podIP: 10.0.0.1, podIPs: [{ip: 10.0.0.1}]}}`, identity.Pod{Name: "b"}},
		{"failed", `{metadata: {name: b}, status: {phase: Failed, podIPs: [{ip: 10.0.0.1}]}}`, identity.Pod{Name: "b"}},
		{"static", `{metadata: {name: b, uid: u, annotations: {kubernetes.io/config.mirror: real}}}`, identity.Pod{Name: "b", UID: "real"}},
		{"ports", `{metadata: {name: b}, spec: {initContainers: [{ports: [{name: gone, containerPort: 1}]}, {restartPolicy: Always, ports: [{name: side, containerPort: 2, protocol: UDP}]}], containers: [{ports: [{containerPort: 3}, {name: http, containerPort: 4}]}, {ports: [{name: sig, containerPort: 5, protocol: SCTP}]}]}}`,
			identity.Pod{Name: "b", Ports: []identity.NamedPort{{Name: "side", Protocol: identity.UDP, Number: 2}, {Name: "http", Protocol: identity.TCP, Number: 4}, {Name: "sig", Protocol: identity.SCTP, Number: 5}}}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got, err := ConvertPod(parsePod(t, tt.pod))
			if err != nil {
				t.Fatal(err)
			}
			if d := cmp.Diff(tt.want, got, cmp.Comparer(func(a, b netip.Addr) bool { return a == b })); d != "" {
				t.Errorf("(-want +got)\n%s", d)
			}
		})
	}
}

// applyChange applies c to state, as the agent does.
func applyChange[T any, K comparable](state map[K]T, key func(T) K, c identity.Change[T, K]) {
	if c.All {
		clear(state)
	}
	for _, t := range c.Put {
		state[key(t)] = t
	}
	for _, k := range c.Delete {
		delete(state, k)
	}
}

func TestWatchDeliversInitialListCreationsAndDeletions(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	first := parsePod(t, `{metadata: {namespace: a, name: b, uid: u}, status: {podIP: 10.0.0.1}}`)
	client := fake.NewClientset(first, &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "a", Labels: map[string]string{"x": "y"}}})
	pods, namespaces := make(chan identity.PodChange, 10), make(chan identity.NamespaceChange, 10)
	w := New(client, Sink{OnPodChange: func(c identity.PodChange) { pods <- c }, OnNamespaceChange: func(c identity.NamespaceChange) { namespaces <- c }})
	if w.HasSynced() {
		t.Error("synced before Run")
	}
	done := make(chan error)
	go func() { done <- w.Run(ctx) }()
	select {
	case <-w.synced(ctx):
	case <-time.After(20 * time.Second):
		t.Fatal("never synced")
	}
	state := map[identity.PodKey]identity.Pod{}
	until := func(what string, ok func() bool) {
		t.Helper()
		for !ok() {
			select {
			case c := <-pods:
				applyChange(state, identity.Pod.Key, c)
			case <-time.After(20 * time.Second):
				t.Fatalf("never %s: %v", what, state)
			}
		}
	}
	until("listed", func() bool { return len(state) == 1 })
	if c := <-namespaces; !c.All || len(c.Put) != 1 || c.Put[0].Labels["x"] != "y" {
		t.Errorf("got namespace change %+v, want the full list with namespace a", c)
	}
	second := parsePod(t, `{metadata: {namespace: a, name: c, uid: v}}`)
	if _, err := client.CoreV1().Pods("a").Create(ctx, second, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	until("created", func() bool { return len(state) == 2 })
	if err := client.CoreV1().Pods("a").Delete(ctx, "b", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	until("deleted", func() bool { return len(state) == 1 && state[identity.PodKey{Namespace: "a", Name: "c"}].UID == "v" })
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}

func TestNamespaceIsActiveOnlyIfItExistsAndIsNotTerminating(t *testing.T) {
	w := New(fake.NewClientset(), Sink{OnNamespaceChange: func(identity.NamespaceChange) {}})
	namespace := func(name string, ends *metav1.Time) any {
		slimmed, err := w.namespaces.compact(&corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name, DeletionTimestamp: ends}})
		if err != nil {
			t.Fatal(err)
		}
		return slimmed
	}
	expect := func(step string, err error, want map[string]bool) {
		t.Helper()
		for name, stays := range want {
			if err != nil || w.IsNamespaceActive(name) != stays {
				t.Errorf("%s: got Stays(%q) = %t and error %v, want %t", step, name, w.IsNamespaceActive(name), err, stays)
			}
		}
	}
	expect("at first", nil, map[string]bool{"a": false})
	expect("list", w.namespaces.Replace([]any{namespace("a", nil), namespace("b", &metav1.Time{}), namespace("c", nil)}, "1"), map[string]bool{"a": true, "b": false, "c": true, "d": false})
	expect("terminating", w.namespaces.Update(namespace("a", &metav1.Time{})), map[string]bool{"a": false, "c": true})
	expect("deleted", w.namespaces.Delete(namespace("c", nil)), map[string]bool{"c": false})
	expect("recreated", w.namespaces.Update(namespace("a", nil)), map[string]bool{"a": true})
}

// synced returns a channel that is closed when HasSynced becomes true.
func (w *Watch) synced(ctx context.Context) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		for _, synced := range []<-chan struct{}{w.pods.synced, w.namespaces.synced} {
			select {
			case <-synced:
			case <-ctx.Done():
				return
			}
		}
		close(done)
	}()
	return done
}
