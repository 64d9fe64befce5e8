package diff

import (
	"slices"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

func TestIndexByPeerFindsOnlyPoliciesThatMayDistinguishAPod(t *testing.T) {
	egressTo := func(name, selector string, ports ...policy.Port) policy.Policy {
		pods, err := labels.Parse(selector)
		if err != nil {
			t.Fatal(err)
		}
		return policy.Policy{Name: name, Egress: &policy.Rules{{Peers: []policy.Peer{{OwnNamespace: true, Pods: pods}}, Ports: ports}}}
	}
	find := indexByPeer([]policy.Policy{
		egressTo("new label", "app=new"),
		egressTo("other label", "app=other"),
		egressTo("old label", "app=old"),
		egressTo("all pods", ""),
		egressTo("both labels", "app in (old,new)"),
		egressTo("negation", "app!=old"),
		egressTo("named port", "", policy.Port{Protocol: identity.TCP, Name: "http"}),
	})
	relabeled := changedPod{versions: [numVersions]*identity.Pod{{Labels: labels.Set{"app": "old"}}, {Labels: labels.Set{"app": "new"}}}}
	var got []string
	for _, p := range find(relabeled) {
		got = append(got, p.Name)
	}
	if want := []string{"new label", "old label", "both labels", "negation", "named port"}; !slices.Equal(got, want) {
		t.Errorf("got the policies %q, want %q", got, want)
	}
}
