package kube

import (
	"fmt"
	"slices"
	"testing"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/kubernetes/fake"
	metadatafake "k8s.io/client-go/metadata/fake"
)

func TestRelistDeletesMissingPoliciesAfterAddingNewOnes(t *testing.T) {
	var got []string
	w := NewWatch(fake.NewClientset(), metadatafake.NewSimpleMetadataClient(metadatafake.NewTestScheme()), func(batch []Change) {
		for _, c := range batch {
			got = append(got, fmt.Sprint(c.Name, " ", c.Put != nil))
		}
	})
	w.IsNamespaceActive, w.store.deletions.orderedDeletion = func(string) bool { return true }, true
	for _, names := range [][]string{{"kept", "old"}, {"kept", "new"}, {"kept", "new"}} {
		var list []any
		for _, name := range names {
			list = append(list, &networkingv1.NetworkPolicy{ObjectMeta: metav1.ObjectMeta{Namespace: "a", Name: name, ResourceVersion: "1"}})
		}
		if err := w.store.Replace(list, "1"); err != nil || !w.HasSynced() {
			t.Fatalf("got error %v and synced %t, want no error and true", err, w.HasSynced())
		}
	}
	want := []string{"a/kept true", "a/old true", "a/kept true", "a/new true", "a/old false", "a/kept true", "a/new true"}
	if !slices.Equal(got, want) {
		t.Errorf("got the changes %q, want %q", got, want)
	}
}

func TestSelectorCacheSharesOnlyEqualSelectorsAndStaysBounded(t *testing.T) {
	var cache selectorCache
	parse := func(value string) labels.Requirements {
		s, err := cache.parse(&metav1.LabelSelector{MatchLabels: map[string]string{"app": value, "tier": "web"}})
		if want := "app=" + value + ",tier=web"; err != nil || s.String() != want {
			t.Fatalf("got %v and error %v, want %s", s, err, want)
		}
		requirements, _ := s.Requirements()
		return requirements
	}
	for i := range maxCachedSelectors + 10 {
		if first, second := parse(fmt.Sprint(i)), parse(fmt.Sprint(i)); &first[0] != &second[0] {
			t.Fatalf("selector %d: got two copies, want one", i)
		}
	}
	if len(cache.byEncoding) != 10 {
		t.Errorf("got %d cached selectors, want 10", len(cache.byEncoding))
	}
	for range 2 {
		if _, err := cache.parse(&metav1.LabelSelector{MatchLabels: map[string]string{"app": "a b"}}); err == nil {
			t.Error("got no error for an invalid label value")
		}
	}
}
