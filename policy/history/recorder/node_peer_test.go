package recorder

import (
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
)

func TestMeshIPIsStoredAsTheIPThatAnIPBlockMatches(t *testing.T) {
	ips := kithtest.Addrs("10.244.2.1", "172.18.0.2", "203.0.113.7")
	cluster := policy.Cluster{Nodes: []policy.Node{{Name: "two", MeshIPs: ips[:1], Addresses: ips[1:2]}}}
	for from, want := range map[int]int{0: 1, 1: 1, 2: 2} {
		if got := ipBlockAddress(ips[from], cluster); got != ips[want] {
			t.Errorf("%s: got %s, want %s", ips[from], got, ips[want])
		}
	}
}
