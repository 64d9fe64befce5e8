package diff

import (
	"fmt"
	"net/netip"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/podlabels"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// TestLineUsageOfPodsThatHaveBeenReplaced isolates live pods, as a dry run does, and checks the usage of the line about
// the traffic between them.
func TestLineUsageOfPodsThatHaveBeenReplaced(t *testing.T) {
	plain := func(string) labels.Set { return labels.Set{"app": "db"} }
	ofDeployment := func(string) labels.Set { return labels.Set{"app": "db", podlabels.PodTemplateHash: "5c"} }
	ofStatefulSet := func(name string) labels.Set { return labels.Set{"app": "db", podlabels.StatefulSetPodName: name} }
	all, first := labels.Set{"app": "db"}, labels.Set{podlabels.StatefulSetPodName: "db-0"}
	used, unknown := Usage{Count: 7}, Usage{Incomplete: true}
	for _, tt := range []struct {
		name           string
		labelsOf       func(pod string) labels.Set
		live, recorded [2]string
		historyName    string // set if the record is from a traffic history
		subject        labels.Set
		want           Usage
	}{
		{"both replaced", ofDeployment, [2]string{"db-5c-a", "db-5c-b"}, [2]string{"db-5c-c", "db-5c-d"}, "", all, used},
		{"client replaced", ofDeployment, [2]string{"db-5c-a", "db-5c-b"}, [2]string{"db-5c-c", "db-5c-b"}, "", all, used},
		{"an operator's pods", plain, [2]string{"db-3", "db-4"}, [2]string{"db-1", "db-2"}, "", all, used},
		{"unrelated names", plain, [2]string{"c", "d"}, [2]string{"a", "b"}, "", all, unknown},
		{"a pod that calls itself", ofDeployment, [2]string{"db-5c-a", "db-5c-b"}, [2]string{"db-5c-c", "db-5c-c"}, "", all, Usage{}},
		{"history", ofStatefulSet, [2]string{"db-0", "db-1"}, [2]string{}, "StatefulSet/db", all, used},
		{"history of an operator's pods", plain, [2]string{"db-3", "db-4"}, [2]string{}, "Pod/db", all, used},
		{"history without the selected label", ofStatefulSet, [2]string{"db-0", "db-1"}, [2]string{}, "StatefulSet/db", first, unknown},
	} {
		t.Run(tt.name, func(t *testing.T) {
			before := policy.Cluster{Namespaces: []identity.Namespace{{Name: "shop"}}}
			var ends [2]flow.Endpoint
			for i, name := range tt.live {
				ip := netip.AddrFrom4([4]byte{10, 244, 0, byte(i + 1)})
				before.Pods = append(before.Pods, identity.Pod{Namespace: "shop", Name: name, UID: name, Labels: tt.labelsOf(name), Addresses: []netip.Addr{ip}})
				ends[i] = flow.Endpoint{Address: ip, Port: 5432, Owner: &flow.Owner{Namespace: "shop", Pod: tt.recorded[i], Labels: tt.labelsOf(tt.recorded[i])}}
				if tt.historyName != "" {
					ends[i].Owner = &flow.Owner{Namespace: "shop", Pod: fmt.Sprint(tt.historyName, " ", i), Workload: tt.historyName, Labels: all}
					ends[i].Summary = &flow.EndpointSummary{OmittedLabels: []string{podlabels.StatefulSetPodName}}
				}
			}
			if ends[0].Pod == ends[1].Pod {
				ends[0].Address = ends[1].Address
			}
			after := before
			after.Policies = []policy.Policy{{Namespace: "shop", Name: "db", Subject: tt.subject.AsSelector(), Ingress: &policy.Rules{}}}
			record := flow.Record{Direction: flow.Ingress, Verdict: flow.Allowed, Protocol: "TCP", Count: 7, Source: ends[0], Destination: ends[1]}
			r := CompareExisting(before, after, ByCause)
			got := r.LineUsage(EvaluateRecords(before, after, []flow.Record{record}))
			if len(got) != 1 || got[0] != tt.want {
				t.Errorf("got %+v, want one line with %+v", got, tt.want)
			}
		})
	}
}
