package kube

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"

	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/watch"
	clienttesting "k8s.io/client-go/testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
)

// fakeCRD models the API versions that a CRD serves. Changing the served versions closes all watches, as on a real API
// server.
type fakeCRD struct {
	mu            sync.Mutex
	served        map[string]bool
	watches       []watch.Interface
	watchVersions []string // API version of every watch started so far
}

func (d *fakeCRD) serves(version string) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.served[version]
}

func (d *fakeCRD) setServedVersions(versions ...string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.served = map[string]bool{}
	for _, v := range versions {
		d.served[v] = true
	}
	for _, w := range d.watches {
		w.Stop()
	}
	d.watches = nil
}

// watchedVersion returns the API version of the current watch, or "" if none has started since the served versions
// changed.
func (d *fakeCRD) watchedVersion() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.watches) == 0 {
		return ""
	}
	return d.watchVersions[len(d.watchVersions)-1]
}

// TestClusterWatchFollowsNewestServedVersion checks that the watch switches versions as they are added and removed,
// without dropping a policy or failing CatchUp.
func TestClusterWatchFollowsNewestServedVersion(t *testing.T) { synctest.Test(t, followServedVersions) }

func followServedVersions(t *testing.T) {
	older, newer := parseUnstructured(t, denyAllYAML), parseUnstructured(t, denyAllYAML)
	newer.SetAPIVersion(ClusterGroup + "/" + v1beta1Resource.Version)
	d := &fakeCRD{served: map[string]bool{v1alpha2Resource.Version: true}}
	client := clientServingVersions(d.serves, older, newer)
	client.PrependWatchReactor("*", func(action clienttesting.Action) (bool, watch.Interface, error) {
		version := action.GetResource().Version
		if !d.serves(version) {
			return false, nil, nil
		}
		w, err := client.Tracker().Watch(action.GetResource(), "", action.(clienttesting.WatchActionImpl).ListOptions)
		d.mu.Lock()
		defer d.mu.Unlock()
		d.watches, d.watchVersions = append(d.watches, w), append(d.watchVersions, version)
		return true, w, err
	})
	changes := make(chan Change, 100)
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
	if c := nextChange(t, changes); c.Put == nil {
		t.Fatalf("got first change %+v, want an added policy", c)
	}
	kithtest.Eventually(t, "the first watch", func() bool { return d.watchedVersion() != "" })
	for i, step := range []struct {
		serve []string
		want  string
	}{
		{[]string{"v1alpha2"}, "v1alpha2"}, {[]string{"v1alpha2", "v1beta1"}, "v1beta1"}, {[]string{"v1beta1"}, "v1beta1"},
		{[]string{"v1beta1", "v1alpha2"}, "v1beta1"}, {[]string{"v1alpha2"}, "v1alpha2"},
	} {
		synctest.Wait()
		d.setServedVersions(step.serve...)
		if err := w.CatchUp(ctx, identity.PodKey{}); err != nil {
			t.Errorf("%v: catch up: %v", step.serve, err)
		}
		kithtest.Eventually(t, step.want+" is watched", func() bool { return d.watchedVersion() == step.want })
		// A real server has one object and one resource version for all API versions. The fake counts the writes of each
		// API version, from 2 for the initial object, and does not put the count in the object.
		changed := parseUnstructured(t, denyAllYAML)
		changed.SetGeneration(int64(i) + 100)
		changed.SetResourceVersion(strconv.Itoa(i + 3))
		for _, resource := range []schema.GroupVersionResource{v1alpha2Resource, v1beta1Resource} {
			changed.SetAPIVersion(resource.GroupVersion().String())
			if err := client.Tracker().Update(resource, changed, ""); err != nil {
				t.Fatal(err)
			}
		}
		for seen := false; !seen; {
			c := nextChange(t, changes)
			if c.Put == nil {
				t.Fatalf("%v: got deletion %+v, want the policy to stay", step.serve, c)
			}
			seen = c.ClusterPolicy.Generation == changed.GetGeneration()
		}
	}
}

func TestSetStatusUsesServedAPIVersion(t *testing.T) {
	for _, version := range ClusterVersions() {
		client := clientServingVersions(func(v string) bool { return v == version })
		var wrote []string
		client.PrependReactor("patch", "*", func(action clienttesting.Action) (bool, runtime.Object, error) {
			if action.GetResource().Version != version {
				return false, nil, nil
			}
			wrote = append(wrote, string(action.(clienttesting.PatchActionImpl).Patch))
			return true, parseUnstructured(t, denyAllYAML), nil
		})
		w := NewClusterWatch(client, func([]Change) {})
		if err := w.SetStatus(t.Context(), StatusUpdate{Name: "a", ResourceVersion: "5"}); err != nil || len(wrote) != 1 {
			t.Errorf("%s: got error %v and patches %q, want one patch", version, err, wrote)
		}
	}
}
