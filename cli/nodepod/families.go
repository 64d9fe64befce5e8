package nodepod

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/internal/phrase"
	overlaykube "github.com/kithnet/kith/overlay/kube"
)

// inPodFamilies returns the servers in whose IP family a node has a pod CIDR. Nodes differ during a conversion to dual
// stack. It returns all servers if the pod CIDRs are unknown, so that a failed read hides no fault, and an error if no
// server remains.
func (r *Runner) inPodFamilies(ctx context.Context, name string, servers []netip.AddrPort) ([]netip.AddrPort, error) {
	var podCIDRs []netip.Prefix
	if node, err := r.client.API.CoreV1().Nodes().Get(ctx, name, metav1.GetOptions{}); err == nil {
		podCIDRs = overlaykube.ToMeshNode(node).RequestedPodCIDRs
	}
	if len(podCIDRs) == 0 || len(servers) == 0 {
		return servers, nil
	}
	shared := slices.DeleteFunc(slices.Clone(servers), func(server netip.AddrPort) bool {
		return !slices.ContainsFunc(podCIDRs, func(cidr netip.Prefix) bool { return cidr.Addr().Is4() == server.Addr().Is4() })
	})
	if len(shared) == 0 {
		return nil, fmt.Errorf("the Node has no %s pod CIDR, and the other node's test pod has no other IP family", phrase.Family(servers[0].Addr()))
	}
	return shared, nil
}
