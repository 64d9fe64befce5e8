package kube

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/policy/conditions"
)

var (
	earlierTime = time.Unix(1000, 0)
	testNow     = time.Unix(2000, 500)
)

func newCondition(kind, status, reason, message string) metav1.Condition {
	return metav1.Condition{
		Type: kind, Status: metav1.ConditionStatus(status), Reason: reason, Message: message, ObservedGeneration: 2,
		LastTransitionTime: metav1.NewTime(time.Unix(2000, 0)),
	}
}

func withEarlierTransition(c metav1.Condition) metav1.Condition {
	c.LastTransitionTime = metav1.NewTime(earlierTime)
	return c
}

// TestConditionsReportProblemsAndEnforcement also checks that the transition time changes only with the status, and
// that up-to-date conditions are not written again.
func TestConditionsReportProblemsAndEnforcement(t *testing.T) {
	accepted := newCondition("Accepted", "True", "Accepted", "the policy is valid")
	enforced := newCondition("Enforced", "True", "Enforced", "enforced on 2 of 2 nodes")
	waiting := newCondition("Enforced", "False", "Waiting", "enforced on 1 of 2 nodes; waiting for b, where this version may not apply")
	stale := withEarlierTransition(accepted)
	stale.ObservedGeneration = 1
	problems := []Problem{{Field: "spec.tier", Message: "no tier", Fix: "use Admin"}, {Field: "spec.subject", Message: "empty", Fix: "set pods"}}
	others := metav1.Condition{Type: "Audited", Status: metav1.ConditionTrue}
	for _, tt := range []struct {
		name     string
		problems []Problem
		have     []metav1.Condition
		nodes    string // one letter per node: y if it has applied the policy, n if not
		want     []metav1.Condition
	}{
		{"new", nil, nil, "yy", []metav1.Condition{accepted, enforced}},
		{"up to date, with another controller's condition", nil, []metav1.Condition{withEarlierTransition(enforced), others, withEarlierTransition(accepted)}, "yy", nil},
		{"applied on only some nodes", nil, []metav1.Condition{withEarlierTransition(accepted), withEarlierTransition(enforced)}, "yn", []metav1.Condition{withEarlierTransition(accepted), waiting}},
		{"applied on all nodes", nil, []metav1.Condition{withEarlierTransition(accepted), withEarlierTransition(waiting)}, "yy", []metav1.Condition{withEarlierTransition(accepted), enforced}},
		{"changed object", nil, []metav1.Condition{stale, withEarlierTransition(enforced)}, "yy", []metav1.Condition{withEarlierTransition(accepted), withEarlierTransition(enforced)}},
		{"no nodes yet", nil, nil, "", []metav1.Condition{accepted, newCondition("Enforced", "False", "Waiting", "enforced on 0 of 0 nodes")}},
		{"problems", problems, []metav1.Condition{withEarlierTransition(accepted), withEarlierTransition(enforced)}, "yy", []metav1.Condition{
			newCondition("Accepted", "False", "Refused", "spec.tier: no tier; use Admin\nspec.subject: empty; set pods"), withEarlierTransition(enforced),
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			o := ClusterPolicyState{Name: "a", UID: "1", ResourceVersion: "5", Generation: 2, Problems: tt.problems, Conditions: tt.have}
			digests := map[string]string{}
			for i, has := range tt.nodes {
				digests[string(rune('a'+i))] = map[rune]string{'y': Digest([]ClusterPolicyState{o}), 'n': "other"}[has]
			}
			var want []StatusUpdate
			if tt.want != nil {
				want = []StatusUpdate{{Name: "a", ResourceVersion: "5", Conditions: tt.want}}
			}
			if diff := cmp.Diff(want, statusesWithLiveNodes([]ClusterPolicyState{o}, digests, testNow)); diff != "" {
				t.Error(diff)
			}
		})
	}
}

// TestAuditedPolicyIsReportedAsNotEnforced also checks that the mode is part of the digest.
func TestAuditedPolicyIsReportedAsNotEnforced(t *testing.T) {
	o := ClusterPolicyState{Name: "a", UID: "1", Generation: 2, Audited: true}
	if c := statusesWithLiveNodes([]ClusterPolicyState{o}, map[string]string{"one": Digest([]ClusterPolicyState{o})}, testNow)[0].Conditions[1]; c.Type != conditionEnforced || c.Status != metav1.ConditionFalse || c.Reason != "Audit" {
		t.Errorf("got condition %+v, want Enforced=False with reason Audit", c)
	}
	if enforced := (ClusterPolicyState{Name: "a", UID: "1", Generation: 2}); Digest([]ClusterPolicyState{o}) == Digest([]ClusterPolicyState{enforced}) {
		t.Error("audit and enforce mode have the same digest")
	}
}

func TestAcceptedConditionMessageIsTruncated(t *testing.T) {
	problems := slices.Repeat([]Problem{{Field: "spec", Message: strings.Repeat("ä", 5000), Fix: "shorten it"}}, 100)
	message := acceptedCondition(problems).Message
	if len(message) > maxMessageBytes+100 || !strings.HasSuffix(message, "\nand 93 more") || strings.ToValidUTF8(message, "") != message {
		t.Errorf("got a message of %d bytes ending in %q, want it truncated to valid UTF-8", len(message), message[len(message)-50:])
	}
}

func TestDigestDependsOnUIDAndGenerationNotOrderOrStatus(t *testing.T) {
	a, b := ClusterPolicyState{Name: "a", UID: "1", Generation: 1}, ClusterPolicyState{Name: "b", UID: "2", Generation: 1}
	seen := map[string]bool{}
	newer, another := a, a
	newer.Generation, another.UID = 2, "3"
	for _, set := range [][]ClusterPolicyState{{}, {a}, {b}, {a, b}, {newer, b}, {another, b}} {
		seen[Digest(set)] = true
	}
	if len(seen) != 6 {
		t.Errorf("got digests %v, want 6 distinct ones", seen)
	}
	other := a
	other.Conditions, other.Problems = []metav1.Condition{{}}, []Problem{{}}
	if Digest([]ClusterPolicyState{a, b}) != Digest([]ClusterPolicyState{b, other}) {
		t.Error("the digest depends on order, status or problems")
	}
}

// statusesWithLiveNodes returns the outdated statuses if each node of digests is live and has applied that digest.
func statusesWithLiveNodes(objects []ClusterPolicyState, digests map[string]string, now time.Time) []StatusUpdate {
	var nodes []conditions.Node
	for _, name := range slices.Sorted(maps.Keys(digests)) {
		nodes = append(nodes, conditions.Node{Name: name, Report: conditions.Report{Policies: digests[name]}, Live: true})
	}
	return outdatedStatuses(objects, nodes, now)
}
