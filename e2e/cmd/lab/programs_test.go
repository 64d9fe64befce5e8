package main

import (
	"fmt"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
)

func TestDemoProgramsRefuseClustersThatNeedPinnedOnes(t *testing.T) {
	etcd, kine := artifacts.Variant{Datastore: artifacts.Etcd}, artifacts.Variant{Datastore: artifacts.Kine}
	for _, tt := range []struct {
		programs string
		spec     cluster.Spec
		want     string
	}{
		{"pinned", cluster.Spec{CNI: cluster.None, Variant: kine}, "<nil>"},
		{"demo", cluster.Spec{CNI: cluster.Kith, Variant: etcd}, "<nil>"},
		{"demo", cluster.Spec{CNI: cluster.Kith, Variant: kine}, "-datastore"},
		{"demo", cluster.Spec{CNI: cluster.None, Variant: etcd}, "-cni kith"},
		{"demo", cluster.Spec{CNI: cluster.Kith, Variant: etcd, Profile: cluster.K3s}, "profile"},
		{"dmeo", cluster.Spec{}, "want pinned or demo"},
	} {
		if got := fmt.Sprint(validatePrograms(tt.programs, tt.spec)); !strings.Contains(got, tt.want) {
			t.Errorf("%s: got %q, want %q", tt.programs, got, tt.want)
		}
	}
}
