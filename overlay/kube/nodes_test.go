package kube

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/client-go/kubernetes/fake"
	ktesting "k8s.io/client-go/testing"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

const testTimeout = 20 * time.Second

func sampleNode() *corev1.Node {
	return &corev1.Node{
		ObjectMeta: metav1.ObjectMeta{
			Name: "a", UID: "1", CreationTimestamp: metav1.Unix(100, 0),
			Annotations:   map[string]string{claim.SigningKeyAnnotation: "key", claim.Annotation: "claim", "other": strings.Repeat("x", 1000)},
			Labels:        map[string]string{"other": "x"},
			ManagedFields: []metav1.ManagedFieldsEntry{{Manager: "kubelet"}},
		},
		Spec: corev1.NodeSpec{PodCIDR: "10.244.1.0/24", PodCIDRs: []string{"10.244.1.0/24", "fd00::/64"}},
		Status: corev1.NodeStatus{
			Addresses: []corev1.NodeAddress{
				{Type: corev1.NodeHostName, Address: "a"},
				{Type: corev1.NodeInternalIP, Address: "172.18.0.1"},
				{Type: corev1.NodeExternalIP, Address: "9.9.9.9"},
				{Type: corev1.NodeInternalIP, Address: "fd00:18::1"},
			},
			Images:   []corev1.ContainerImage{{Names: []string{"image"}}},
			NodeInfo: corev1.NodeSystemInfo{BootID: "boot"},
		},
	}
}

func TestStrippedNodeConvertsToOverlayNode(t *testing.T) {
	stripped, err := (&Nodes{self: "b"}).stripNode(sampleNode())
	if err != nil {
		t.Fatal(err)
	}
	want := overlay.Node{
		Name: "a", UID: "1", Created: time.Unix(100, 0), SigningKey: "key", Claim: "claim", BootID: "boot",
		RequestedPodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.1.0/24"), netip.MustParsePrefix("fd00::/64")},
		InternalIPs:       []netip.Addr{netip.MustParseAddr("172.18.0.1"), netip.MustParseAddr("fd00:18::1")},
		ExternalIPs:       []netip.Addr{netip.MustParseAddr("9.9.9.9")}, Labels: map[string]string{"other": "x"},
	}
	equate := cmpopts.EquateComparable(netip.Prefix{}, netip.Addr{})
	if diff := cmp.Diff(want, ToMeshNode(stripped.(*corev1.Node)), equate); diff != "" {
		t.Error(diff)
	}
	size, err := stripped.(*corev1.Node).Marshal()
	if err != nil || len(size) > 400 {
		t.Errorf("a stripped node has %d bytes (%v)", len(size), err)
	}
}

func TestNodeConversionUsesLegacyPodCIDRAndSkipsInvalidIP(t *testing.T) {
	n := sampleNode()
	n.Spec.PodCIDRs = nil
	n.Status.Addresses[1].Address = "nonsense"
	got := ToMeshNode(n)
	if len(got.RequestedPodCIDRs) != 1 || len(got.InternalIPs) != 1 {
		t.Errorf("got node %+v, want one pod CIDR and one InternalIP", got)
	}
}

// watchedNodes is a Nodes with a subscription to its changes.
type watchedNodes struct {
	*Nodes
	changes <-chan struct{}
}

func startNodes(t *testing.T, client *fake.Clientset) watchedNodes {
	t.Helper()
	n := New(client, "a", slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		n.Run(ctx)
	}()
	t.Cleanup(func() {
		cancel()
		<-done
	})
	if err := n.WaitSynced(ctx); err != nil {
		t.Fatal(err)
	}
	return watchedNodes{n, n.Changed()}
}

func (n watchedNodes) awaitChange(t *testing.T) {
	t.Helper()
	select {
	case <-n.changes:
	case <-time.After(testTimeout):
		t.Fatal("Changed did not fire")
	}
}

func TestSubscribersAreNotifiedOnlyOfMeshRelevantNodeChanges(t *testing.T) {
	ctx := t.Context()
	client := fake.NewClientset(sampleNode())
	n := startNodes(t, client)
	n.awaitChange(t)
	if got := n.List(); len(got) != 1 || got[0].Name != "a" {
		t.Fatalf("got nodes %+v, want only a", got)
	}
	beat := sampleNode()
	beat.Annotations["other"] = "y"
	beat.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady}}
	moved := beat.DeepCopy()
	moved.Status.Addresses[1].Address = "172.18.0.77"
	for _, o := range []*corev1.Node{beat, moved} {
		if _, err := client.CoreV1().Nodes().Update(ctx, o, metav1.UpdateOptions{}); err != nil {
			t.Fatal(err)
		}
	}
	// Events arrive in order. If the heartbeat caused a spurious notification, it would be received here while the
	// address is still the old one.
	n.awaitChange(t)
	if got := n.List()[0].InternalIPs[0].String(); got != "172.18.0.77" {
		t.Errorf("Changed fired for the heartbeat; the address is still %s", got)
	}
	if err := client.CoreV1().Nodes().Delete(ctx, "a", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	n.awaitChange(t)
	if got := n.List(); len(got) != 0 {
		t.Errorf("nodes after deletion %+v", got)
	}
	second := watchedNodes{n.Nodes, n.Changed()}
	<-second.changes // drain the notification from before the subscription
	n.Touch()
	n.awaitChange(t)
	second.awaitChange(t)
}

func recordedPatches(client *fake.Clientset) (out []string) {
	for _, action := range client.Actions() {
		if p, ok := action.(ktesting.PatchAction); ok {
			out = append(out, p.GetName()+" "+string(p.GetPatch()))
		}
	}
	return out
}

func TestUnchangedAnnotationsArePublishedOnlyOnce(t *testing.T) {
	ctx := t.Context()
	client := fake.NewClientset(sampleNode())
	n := startNodes(t, client)
	n.awaitChange(t)
	p := overlay.Publication{SigningKey: claim.SigningKey{1}, Claim: []byte("sealed"), Addresses: []netip.Addr{netip.MustParseAddr("172.18.0.2"), netip.MustParseAddr("fc00::2")}}
	p.LostIPs = []netip.Addr{netip.MustParseAddr("192.0.2.1")}
	if err := n.Publish(ctx, p); err != nil {
		t.Fatal(err)
	}
	want := []string{`a {"metadata":{"annotations":{"kith.network/addresses":"172.18.0.2,fc00::2","kith.network/claim":"c2VhbGVk",` +
		`"kith.network/hub":null,"kith.network/lost-addresses":"192.0.2.1","kith.network/nat-endpoints":null,"kith.network/node-traffic":null,` +
		`"kith.network/signing-key-replaced":"true","kith.network/signing-public-key":"` + p.SigningKey.String() + `"}}}`}
	if diff := cmp.Diff(want, recordedPatches(client)); diff != "" {
		t.Error(diff)
	}
	n.awaitChange(t)
	if err := n.Publish(ctx, p); err != nil {
		t.Fatal(err)
	}
	if got := recordedPatches(client); len(got) != 1 {
		t.Errorf("published again: %v", got)
	}
}

func TestPolicyDigestUpdateDoesNotNotifyMeshSubscribers(t *testing.T) {
	ctx := t.Context()
	client := fake.NewClientset(sampleNode())
	n := startNodes(t, client)
	n.awaitChange(t)
	// Create Node b only now, because a Node in the initial list would not cause a separate notification.
	if _, err := client.CoreV1().Nodes().Create(ctx, &corev1.Node{ObjectMeta: metav1.ObjectMeta{Name: "b"}}, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	n.awaitChange(t)
	if got := n.PolicyDigests(); len(got) != 0 {
		t.Errorf("got digests %v before any was published", got)
	}
	if err := n.PublishPolicyDigest(ctx, "digest"); err != nil {
		t.Fatal(err)
	}
	want := []string{`a {"metadata":{"annotations":{"kith.network/cluster-policies":"digest"}}}`}
	if diff := cmp.Diff(want, recordedPatches(client)); diff != "" {
		t.Error(diff)
	}
	for end := time.Now().Add(testTimeout); n.PolicyDigests()["a"] != "digest"; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting for the digest; got %v", n.PolicyDigests())
		}
	}
	select {
	case <-n.changes:
		t.Error("Changed fired for a policy digest")
	default:
	}
}

func TestPublishRetriesUntilContextExpires(t *testing.T) {
	client := fake.NewClientset(sampleNode())
	failures := 2
	client.PrependReactor("patch", "nodes", func(ktesting.Action) (bool, runtime.Object, error) {
		failures--
		return failures >= 0, nil, errors.New("not now")
	})
	n := startNodes(t, client)
	if err := n.Publish(t.Context(), overlay.Publication{Claim: []byte{1}}); err != nil {
		t.Fatal(err)
	}
	if failures != -1 {
		t.Errorf("%d tries left", failures+1)
	}
	failures = 1 << 30
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := n.Publish(ctx, overlay.Publication{Claim: []byte{2}}); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("publish without an API server: %v", err)
	}
}

func TestRefusedAnnotationsAreReportedUntilTheyAreWritten(t *testing.T) {
	client := fake.NewClientset(sampleNode())
	var allowed atomic.Bool
	client.PrependReactor("patch", "nodes", func(ktesting.Action) (bool, runtime.Object, error) {
		return !allowed.Load(), nil, apierrors.NewForbidden(corev1.Resource("nodes"), "b", errors.New("a label was added"))
	})
	n := startNodes(t, client)
	written := make(chan error, 1)
	go func() { written <- n.PublishPolicyDigest(t.Context(), "digest") }()
	kithtest.Eventually(t, "the refusal is reported", func() bool { return strings.Contains(n.AnnotationRejection(), "a label was added") })
	allowed.Store(true)
	if err := <-written; err != nil || n.AnnotationRejection() != "" {
		t.Errorf("got the error %v and the refusal %q, want neither", err, n.AnnotationRejection())
	}
}

// TestPolicyDigestSubscribersAreNotNotifiedOfHeartbeats checks that PolicyDigestsChanged fires for a new policy digest,
// but not for other Node updates.
func TestPolicyDigestSubscribersAreNotNotifiedOfHeartbeats(t *testing.T) {
	n := &Nodes{self: "b"}
	changed := n.PolicyDigestsChanged()
	before, after := sampleNode(), sampleNode()
	after.ResourceVersion = "2"
	n.handleChange(before, after)
	if len(changed) > 0 {
		t.Error("EnforcedChanged fired for a heartbeat")
	}
	after.Annotations[policyDigestAnnotation] = "digest"
	n.handleChange(before, after)
	if len(changed) != 1 {
		t.Error("EnforcedChanged did not fire for a new digest")
	}
}
