package engine

import (
	"fmt"
	"testing"

	"github.com/kithnet/kith/kithtest"
	"github.com/kithnet/kith/overlay"
)

// TestUnusedKubeadmPodRangeIsIgnored checks that kubeadm's pod range is not enforced if the nodes' CIDRs are not
// allocated from it.
func TestUnusedKubeadmPodRangeIsIgnored(t *testing.T) {
	configured := overlay.ClusterAddresses{Pods: kithtest.Prefixes("10.244.0.0/16"), Services: kithtest.Prefixes("10.96.0.0/12")}
	for name, tt := range map[string]struct {
		cidrs        []string
		wantEnforced bool
	}{
		"most pod CIDRs are inside the range":     {[]string{"10.244.1.0/24", "10.244.2.0/24", "8.8.8.0/24"}, true},
		"the local pod CIDR is outside the range": {[]string{"10.1.1.0/24", "10.244.2.0/24", "10.244.3.0/24"}, false},
		"most pod CIDRs are outside the range":    {[]string{"10.244.1.0/24", "10.1.2.0/24", "10.1.3.0/24"}, false},
		"no pod CIDRs yet":                        {nil, true},
	} {
		t.Run(name, func(t *testing.T) {
			var nodes []overlay.Node
			for i, cidr := range tt.cidrs {
				nodes = append(nodes, overlay.Node{Name: fmt.Sprint("n", i+1), Requested: kithtest.Prefixes(cidr)})
			}
			got := dropUnusedPodRange(configured, "n1", nodes)
			if enforced := len(got.Pods) > 0; enforced != tt.wantEnforced || len(got.Services) != 1 {
				t.Errorf("got unexpected ranges %v", got)
			}
		})
	}
}
