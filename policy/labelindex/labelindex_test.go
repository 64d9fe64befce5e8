package labelindex

import (
	"fmt"
	"slices"
	"testing"

	"k8s.io/apimachinery/pkg/labels"
)

func TestCandidatesIncludeEveryMatch(t *testing.T) {
	podLabels := []labels.Set{nil, {"a": "1"}, {"a": "2"}, {"a": ""}, {"a": "1", "b": "1"}, {"b": "2"}}
	selectors := []labels.Selector{labels.Nothing(), labels.SelectorFromValidatedSet(labels.Set{"b": "1"})}
	for _, text := range []string{"", "a", "!a", "a=", "a=1", "a==2", "a!=1", "a in (1,2)", "a notin (1)", "a=1,b=1", "a=1,!b"} {
		s, err := labels.Parse(text)
		if err != nil {
			t.Fatal(err)
		}
		selectors = append(selectors, s)
	}
	pods, inNamespace, anywhere := Pods{}, Selectors{}, Selectors{}
	for i, set := range podLabels {
		pods.Add(i, "shop", set)
	}
	for j, s := range selectors {
		inNamespace.Add(j, "shop", s)
		anywhere.Add(j, "", s)
	}
	for i, set := range podLabels {
		for j, s := range selectors {
			found := [3]bool{
				slices.Contains(pods.Candidates("shop", s), i),
				slices.Contains(inNamespace.Candidates("shop", set), j), slices.Contains(anywhere.Candidates("shop", set), j),
			}
			if s.Matches(set) && found != [3]bool{true, true, true} {
				t.Errorf("%q matches {%s}, but the three lookups find it: %v", s, set, found)
			}
		}
	}
}

func TestCommonLabelAddsFewCandidates(t *testing.T) {
	labelsOfPod := func(i int) labels.Set { return labels.Set{"all": "shop", "name": fmt.Sprint(i)} }
	pods, selectors := Pods{}, Selectors{}
	for i := range 100 {
		pods.Add(i, "shop", labelsOfPod(i))
		selectors.Add(i, "shop", labelsOfPod(i).AsSelector())
	}
	if got := pods.Candidates("shop", labelsOfPod(7).AsSelector()); !slices.Equal(got, []int{7}) {
		t.Errorf("got the pods %v, want only 7", got)
	}
	if got := selectors.Candidates("shop", labelsOfPod(7)); len(got) > 2 {
		t.Errorf("got the selectors %v, want 7 and at most one other", got)
	}
	if got := selectors.Candidates("blog", labelsOfPod(7)); len(got) > 0 {
		t.Errorf("got the selectors %v of another namespace, want none", got)
	}
}
