package kube

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	utiljson "k8s.io/apimachinery/pkg/util/json"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic/fake"
	clienttesting "k8s.io/client-go/testing"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
)

var (
	v1alpha2Resource = schema.GroupVersionResource{Group: ClusterGroup, Version: "v1alpha2", Resource: "clusternetworkpolicies"}
	v1beta1Resource  = schema.GroupVersionResource{Group: ClusterGroup, Version: "v1beta1", Resource: "clusternetworkpolicies"}
)

func parseUnstructured(t testing.TB, text string) *unstructured.Unstructured {
	t.Helper()
	fields, err := decodeYAMLFields(text)
	if err != nil {
		t.Fatal(err)
	}
	return &unstructured.Unstructured{Object: fields}
}

// decodeYAMLFields decodes YAML with the types that the dynamic client uses: integers become int64.
func decodeYAMLFields(text string) (map[string]any, error) {
	raw, err := yaml.YAMLToJSON([]byte(text))
	if err != nil {
		return nil, err
	}
	var fields map[string]any
	err = utiljson.Unmarshal(raw, &fields)
	return fields, err
}

// v1alpha2Client returns a fake client that serves only the v1alpha2 API.
func v1alpha2Client(objects ...runtime.Object) *fake.FakeDynamicClient {
	return clientServingVersions(func(v string) bool { return v == v1alpha2Resource.Version }, objects...)
}

// clientServingVersions returns a fake client that serves the API versions for which serves returns true.
func clientServingVersions(serves func(version string) bool, objects ...runtime.Object) *fake.FakeDynamicClient {
	const list = "ClusterNetworkPolicyList"
	c := fake.NewSimpleDynamicClientWithCustomListKinds(runtime.NewScheme(), map[schema.GroupVersionResource]string{v1alpha2Resource: list, v1beta1Resource: list}, objects...)
	missing := func(action clienttesting.Action) (bool, error) {
		kind := action.GetResource()
		return !serves(kind.Version), apierrors.NewNotFound(kind.GroupResource(), "")
	}
	c.PrependReactor("*", "*", func(action clienttesting.Action) (bool, runtime.Object, error) {
		is, err := missing(action)
		return is, nil, err
	})
	c.PrependWatchReactor("*", func(action clienttesting.Action) (bool, watch.Interface, error) {
		is, err := missing(action)
		return is, nil, err
	})
	return c
}

// startClusterWatch runs a ClusterWatch against a fake client. While crdInstalled is false, list requests fail with
// NotFound.
func startClusterWatch(t *testing.T, crdInstalled *atomic.Bool, objects ...runtime.Object) (*ClusterWatch, *fake.FakeDynamicClient, chan Change) {
	t.Helper()
	client := v1alpha2Client(objects...)
	client.PrependReactor("list", "clusternetworkpolicies", func(clienttesting.Action) (bool, runtime.Object, error) {
		return !crdInstalled.Load(), nil, apierrors.NewNotFound(v1alpha2Resource.GroupResource(), "")
	})
	changes := make(chan Change, 10)
	w := NewClusterWatch(client, sendTo(changes))
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- w.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return w, client, changes
}

// awaitWatches waits until count watches have started on a fake client. Tests must wait for this before changing
// objects, because the fake, unlike a real API server, loses changes made between a list and the following watch.
func awaitWatches(t *testing.T, actions func() []clienttesting.Action, count int) {
	t.Helper()
	kithtest.Eventually(t, "all watches have started", func() bool {
		watches := 0
		for _, a := range actions() {
			if a.GetVerb() == "watch" {
				watches++
			}
		}
		return watches >= count
	})
}

const denyAllYAML = `{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: a, uid: u1, generation: 7, resourceVersion: "1"},
  spec: {tier: Admin, priority: 5, subject: {namespaces: {}}, ingress: [{action: Deny, from: [{namespaces: {}}]}]}}`

// TestStatusWriteRequiresUnchangedResourceVersion checks that SetStatus applies only the status, with the observed
// resource version as a precondition, and does not treat NotFound and Conflict as errors.
func TestStatusWriteRequiresUnchangedResourceVersion(t *testing.T) {
	client := v1alpha2Client()
	w := NewClusterWatch(client, func([]Change) {})
	patches := make(chan string, 10)
	var apiErr error
	client.PrependReactor("patch", "clusternetworkpolicies", func(action clienttesting.Action) (bool, runtime.Object, error) {
		if action.GetResource() != v1alpha2Resource {
			return false, nil, nil
		}
		p, ok := action.(clienttesting.PatchActionImpl)
		if !ok || p.Name != "a" || p.Subresource != "status" || p.PatchType != types.ApplyPatchType {
			t.Errorf("got action %+v, want an apply patch of the status of a", action)
		}
		patches <- string(p.Patch)
		return true, parseUnstructured(t, denyAllYAML), apiErr
	})
	status := StatusUpdate{Name: "a", ResourceVersion: "5", Conditions: []metav1.Condition{{
		Type: conditionAccepted, Status: metav1.ConditionTrue, Reason: "Accepted", Message: "m", ObservedGeneration: 3, LastTransitionTime: metav1.Unix(0, 0),
	}}}
	if err := w.SetStatus(t.Context(), status); err != nil {
		t.Fatal(err)
	}
	want := `{"apiVersion":"policy.networking.k8s.io/v1alpha2","kind":"ClusterNetworkPolicy","metadata":{"name":"a","resourceVersion":"5"},` +
		`"status":{"conditions":[{"lastTransitionTime":"1970-01-01T00:00:00Z","message":"m","observedGeneration":3,"reason":"Accepted","status":"True","type":"Accepted"}]}}`
	if diff := cmp.Diff(want, strings.TrimSpace(<-patches)); diff != "" {
		t.Error(diff)
	}
	for _, step := range []struct {
		apiErr  error
		wantErr bool
	}{
		{apierrors.NewNotFound(v1alpha2Resource.GroupResource(), "a"), false},
		{apierrors.NewConflict(v1alpha2Resource.GroupResource(), "a", errors.New("changed")), false},
		{errors.New("away"), true},
	} {
		apiErr = step.apiErr
		if err := w.SetStatus(t.Context(), status); (err != nil) != step.wantErr {
			t.Errorf("API error %v: got %v, want an error: %t", step.apiErr, err, step.wantErr)
		}
	}
}

func TestClusterWatchDeliversAddUpdateAndDelete(t *testing.T) {
	var known atomic.Bool
	known.Store(true)
	w, client, changes := startClusterWatch(t, &known, parseUnstructured(t, denyAllYAML))
	c := nextChange(t, changes)
	if c.Name.String() != "a" || c.Put == nil || c.ClusterPolicy == nil || c.ClusterPolicy.Generation != 7 || c.ClusterPolicy.UID != "u1" || c.ClusterPolicy.ResourceVersion != "1" || c.Put.Tier != policy.Admin || c.Put.Priority != 5 || len(c.Problems) != 0 {
		t.Errorf("got first change %+v, want policy a as created", c)
	}
	kithtest.Eventually(t, "synced", w.HasSynced)
	awaitWatches(t, client.Actions, 2) // expect two watch requests: v1beta1, which is not served, and then v1alpha2
	bad := parseUnstructured(t, denyAllYAML)
	if err := unstructured.SetNestedField(bad.Object, "Log", "spec", "tier"); err != nil {
		t.Fatal(err)
	}
	if _, err := client.Resource(v1alpha2Resource).Update(t.Context(), bad, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	if c := nextChange(t, changes); c.Put == nil || len(c.Problems) != 1 {
		t.Errorf("after the update: got %+v, want a policy with one problem", c)
	}
	if err := client.Resource(v1alpha2Resource).Delete(t.Context(), "a", metav1.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	if c := nextChange(t, changes); c.Name.String() != "a" || c.Put != nil {
		t.Errorf("got %+v, want the deletion of a", c)
	}
}

// TestClusterWatchStartsWhenCRDAppears checks that the watch counts as synced without the CRD, and that CatchUp waits
// for the policies once the CRD exists.
func TestClusterWatchStartsWhenCRDAppears(t *testing.T) {
	var known atomic.Bool
	w, _, changes := startClusterWatch(t, &known, parseUnstructured(t, denyAllYAML))
	kithtest.Eventually(t, "synced without the CRD", w.HasSynced)
	if err := w.CatchUp(t.Context(), identity.PodKey{}); err != nil {
		t.Errorf("CatchUp without the CRD: %v", err)
	}
	known.Store(true)
	if err := w.CatchUp(t.Context(), identity.PodKey{}); err != nil {
		t.Errorf("CatchUp with the CRD: %v", err)
	}
	select {
	case c := <-changes:
		if c.Name.String() != "a" || c.Put == nil {
			t.Errorf("got change %+v, want policy a", c)
		}
	default:
		t.Error("CatchUp returned before the policy came")
	}
}

// TestClusterWatchIsNotSyncedWhileListFails checks that a failed list is not mistaken for an empty one.
func TestClusterWatchIsNotSyncedWhileListFails(t *testing.T) {
	client := v1alpha2Client()
	listed := make(chan struct{}, 100)
	client.PrependReactor("list", "*", func(clienttesting.Action) (bool, runtime.Object, error) {
		listed <- struct{}{}
		return true, nil, errors.New("away")
	})
	w := NewClusterWatch(client, func([]Change) {})
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- w.Run(ctx) }()
	<-listed
	<-listed // a second request proves that the first failure was handled
	if w.HasSynced() {
		t.Error("HasSynced = true although the list failed")
	}
	if err := w.CatchUp(ctx, identity.PodKey{}); err == nil {
		t.Error("CatchUp succeeded although the list failed")
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
}
