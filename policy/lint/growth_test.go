package lint

import (
	"fmt"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// countingSelector counts the label sets that it is compared with.
type countingSelector struct {
	labels.Selector
	calls *int
}

func (s countingSelector) Matches(l labels.Labels) bool {
	*s.calls++
	return s.Selector.Matches(l)
}

// ringInput returns one namespace in which each workload has an egress rule for the next, which denies it, and a rule
// for DNS on any pod.
func ringInput(workloads int, calls *int) (in Input) {
	app := func(i int) labels.Set { return labels.Set{"app": fmt.Sprint("app", i%workloads), "team": "shop"} }
	in.Policies = map[policy.Name]PolicySource{}
	for i := range workloads {
		name := app(i)["app"]
		in.Policies[policy.Name{Namespace: "shop", Name: name}] = PolicySource{Locate: func(string) Location {
			return Location{Object: Object{"NetworkPolicy", "shop", name}}
		}}
		in.Workloads = append(in.Workloads, Workload{
			Location: Location{Object: Object{"Deployment", "shop", name}}, Pod: identity.Pod{Namespace: "shop", Name: name, Labels: app(i)},
		})
		next := policy.Peer{OwnNamespace: true, Pods: countingSelector{app(i + 1).AsSelector(), calls}}
		anyPod := policy.Peer{Namespaces: labels.Everything(), Pods: countingSelector{labels.Everything(), calls}}
		in.Cluster.Policies = append(in.Cluster.Policies, policy.Policy{
			Namespace: "shop", Name: name, Subject: countingSelector{app(i).AsSelector(), calls}, Ingress: &policy.Rules{},
			Egress: &policy.Rules{
				{Peers: []policy.Peer{next}, Ports: []policy.Port{onePort(identity.TCP, 80)}},
				{Peers: []policy.Peer{anyPod}, Ports: []policy.Port{onePort(identity.UDP, dnsPort)}},
			},
		})
	}
	return in
}

func TestSelectorComparisonsGrowLinearlyWithANamespace(t *testing.T) {
	comparisons := func(workloads int) (calls int) {
		if got := len(Run(ringInput(workloads, &calls)).Findings); got != workloads {
			t.Fatalf("got %d findings, want %d", got, workloads)
		}
		return calls
	}
	if small, large := comparisons(20), comparisons(200); large > 11*small {
		t.Errorf("got %d comparisons for 20 workloads and %d for 200, want at most 11 times as many", small, large)
	}
}
