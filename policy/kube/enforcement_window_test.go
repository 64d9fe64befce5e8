package kube

import (
	"strings"
	"testing"
	"time"

	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	policyv1alpha2 "sigs.k8s.io/network-policy-api/apis/v1alpha2"

	"github.com/kithnet/kith/policy"
)

// TestTranslateParsesEnforcementWindow also checks that a policy with an invalid window is always enforced.
func TestTranslateParsesEnforcementWindow(t *testing.T) {
	at := func(hour int) time.Time { return time.Date(2026, 3, 4, hour, 0, 0, 0, time.UTC) }
	for _, tt := range []struct {
		name, from, until string
		want              policy.EnforcementWindow
		wantProblem       bool
	}{
		{"nothing", "", "", policy.EnforcementWindow{}, false},
		{"until", "", "2026-03-04T05:00:00Z", policy.EnforcementWindow{Until: at(5)}, false},
		{"another zone, and parts of a second", "", "2026-03-04T07:00:00.9+02:00", policy.EnforcementWindow{Until: at(5)}, false},
		{"both", "2026-03-04T04:00:00Z", "2026-03-04T05:00:00Z", policy.EnforcementWindow{From: at(4), Until: at(5)}, false},
		{"not a time", "2026-03-04T04:00:00Z", "soon", policy.EnforcementWindow{}, true},
		{"date only", "", "2026-03-04", policy.EnforcementWindow{}, true},
		{"end before start", "2026-03-04T05:00:00Z", "2026-03-04T04:00:00Z", policy.EnforcementWindow{}, true},
		{"long ago", "", "0001-01-01T00:00:00Z", policy.EnforcementWindow{Until: time.Unix(0, 0).UTC()}, false},
		{"far away", "", "9999-12-31T23:59:59Z", policy.EnforcementWindow{Until: time.Unix(1<<33, 0).UTC()}, false},
		{"long", "", strings.Repeat("9", 1<<17), policy.EnforcementWindow{}, true},
	} {
		np := &networkingv1.NetworkPolicy{ObjectMeta: metav1.ObjectMeta{Name: "p", Namespace: "shop", Annotations: map[string]string{"other": "x"}}}
		for key, text := range map[string]string{policy.EnforceFromKey: tt.from, policy.EnforceUntilKey: tt.until} {
			if text != "" {
				np.Annotations[key] = text
			}
		}
		slimmed, err := stripUnusedFields(np)
		if err != nil {
			t.Fatal(err)
		}
		p, problems := Translate(slimmed.(*networkingv1.NetworkPolicy))
		cluster, _ := TranslateCluster(&policyv1alpha2.ClusterNetworkPolicy{ObjectMeta: np.ObjectMeta})
		if p.Window != tt.want || cluster.Window != tt.want || tt.wantProblem != (len(problems) == 1 && strings.HasPrefix(problems[0].Field, WindowFieldPrefix) && len(problems[0].Message) < 200) {
			t.Errorf("%s: %+v and %+v, want %+v; %v", tt.name, p.Window, cluster.Window, tt.want, problems)
		}
	}
}

// TestExpiryIsReportedInEventsAndConditions checks the messages before and after a policy's end time, and that the end
// time is part of the digest.
func TestExpiryIsReportedInEventsAndConditions(t *testing.T) {
	var p ProblemTracker
	for name, until := range map[string]time.Time{"over": time.Now().Add(-time.Minute), "not-yet": time.Now().Add(time.Minute)} {
		p.Replace(Change{Name: policy.Name{Name: name}, UID: "1", Put: &policy.Policy{Name: name, Window: policy.EnforcementWindow{Until: until}}})
	}
	reported := ""
	p.ForEachEvent(func(of policy.Name, uid, reason, text string) { reported += of.Name + uid + reason + " " + text })
	if !strings.HasPrefix(reported, "over1PolicyLapsed The policy expired at ") || strings.Contains(reported, "not-yet") {
		t.Error(reported)
	}
	o := ClusterPolicyState{Name: "a", UID: "1", Generation: 2, Window: policy.EnforcementWindow{Until: testNow.Add(time.Minute)}}
	for after, want := range map[time.Duration]string{0: "enforced on 1 of 1 nodes, until ", time.Minute: "expired at "} {
		c := statusesWithLiveNodes([]ClusterPolicyState{o}, map[string]string{"one": Digest([]ClusterPolicyState{o})}, testNow.Add(after))[0].Conditions[1]
		if !strings.HasPrefix(c.Message, want) || (c.Status == metav1.ConditionTrue) != (after == 0) {
			t.Errorf("after %v: got condition %+v, want a message that starts with %q", after, c, want)
		}
	}
	if Digest([]ClusterPolicyState{o}) == Digest([]ClusterPolicyState{{Name: "a", UID: "1", Generation: 2}}) {
		t.Error("the digest does not depend on the end time")
	}
}
