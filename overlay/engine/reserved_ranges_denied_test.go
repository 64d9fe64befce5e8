package engine

import (
	"reflect"
	"testing"

	"github.com/kithnet/kith/kithtest"
	"github.com/kithnet/kith/overlay"
)

func TestDeniedReadKeepsTheKnownClusterRanges(t *testing.T) {
	known := overlay.ClusterAddresses{
		Pods: kithtest.Prefixes("10.244.0.0/16"), Services: kithtest.Prefixes("10.96.0.0/16"),
		Servers: kithtest.Addrs("192.0.2.1"), ServerPorts: []uint16{7443},
	}
	var b Bounds
	b.SetCluster(known)
	if b.SetCluster(overlay.ClusterAddresses{Incomplete: true}) || !reflect.DeepEqual(b.cluster, known) {
		t.Errorf("after a denied read: got %v, want %v and no change", b.cluster, known)
	}
	if !b.SetCluster(overlay.ClusterAddresses{}) {
		t.Error("after a complete read without ranges: got no change, want one")
	}
}
