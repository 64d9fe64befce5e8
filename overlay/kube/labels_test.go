package kube

import (
	"fmt"
	"log/slog"
	"maps"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/client-go/kubernetes/fake"

	"github.com/kithnet/kith/overlay"
)

// newCachedNodes returns a Nodes whose cache holds count Node objects and which uses only the site label. It also
// returns a function that delivers a Node update as the informer would.
func newCachedNodes(t testing.TB, count int) (*Nodes, func(*corev1.Node)) {
	n := New(fake.NewClientset(), "self", slog.New(slog.DiscardHandler))
	n.UseLabels(overlay.SiteLabel)
	store := n.informer.GetStore()
	update := func(node *corev1.Node) {
		before, _, _ := store.Get(node)
		after, _ := n.stripNode(node)
		if err := store.Update(after); err != nil {
			t.Fatal(err)
		}
		n.handleChange(before, after)
	}
	for i := range count - 1 {
		other := sampleNode()
		other.Name = fmt.Sprint("other-", i)
		update(other)
	}
	update(sampleNode())
	return n, update
}

func TestUnusedLabelChangeDoesNotNotifySubscribers(t *testing.T) {
	for name, tt := range map[string]struct {
		edit    func(*corev1.Node)
		changed bool
	}{
		"unused label":       {func(n *corev1.Node) { n.Labels["other"] = "y" }, false},
		"all labels removed": {func(n *corev1.Node) { n.Labels = nil }, false},
		"foreign annotation": {func(n *corev1.Node) { n.Annotations["other"] = "y" }, false},
		"heartbeat":          {func(n *corev1.Node) { n.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady}} }, false},
		"site":               {func(n *corev1.Node) { n.Labels[overlay.SiteLabel] = "a" }, true},
		"empty site":         {func(n *corev1.Node) { n.Labels[overlay.SiteLabel] = "" }, true},
		"hub":                {func(n *corev1.Node) { n.Annotations[overlay.HubAnnotation] = "x" }, true},
	} {
		t.Run(name, func(t *testing.T) {
			n, update := newCachedNodes(t, 1)
			changes, node := n.Changed(), sampleNode()
			<-changes // drain the notification from before the subscription
			tt.edit(node)
			update(node)
			if got := len(changes) > 0; got != tt.changed {
				t.Errorf("Changed fired: %t, want %t", got, tt.changed)
			}
		})
	}
}

func TestNewlyUsedLabelIsListedImmediately(t *testing.T) {
	n, update := newCachedNodes(t, 1)
	node := sampleNode()
	node.Labels = map[string]string{"role": "db", "other": "x"}
	update(node)
	if labels := n.List()[0].Labels; labels != nil {
		t.Errorf("List returns the unused labels %v", labels)
	}
	changes := n.Changed()
	<-changes
	if !n.UseLabels("role") || len(changes) == 0 || n.UseLabels("role", overlay.SiteLabel) {
		t.Error("UseLabels does not report exactly the new keys")
	}
	if labels := n.List()[0].Labels; !maps.Equal(labels, map[string]string{"role": "db"}) {
		t.Errorf("labels %v, want only role=db", labels)
	}
}

// BenchmarkUnusedNodeLabel measures the cost of changing an unused label in a cluster of 1,000 Nodes, excluding
// receiving and decoding the event.
func BenchmarkUnusedNodeLabel(b *testing.B) {
	n, update := newCachedNodes(b, 1000)
	changes, node := n.Changed(), sampleNode()
	<-changes
	for i := 0; b.Loop(); i++ {
		node.Labels = map[string]string{"other": fmt.Sprint(i)}
		update(node)
	}
	if len(changes) > 0 {
		b.Error("the change reached the mesh")
	}
}
