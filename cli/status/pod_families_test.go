package status

import (
	"fmt"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
)

func TestNodesThatLackAPodCIDRFamilyGetAWarning(t *testing.T) {
	const v4, v6 = "10.244.0.0/24", "fd00::/64"
	warning := func(family, nodes string) string {
		return fmt.Sprintf("warning PodCIDRFamilyMissing [%s]: the Node has no %s pod CIDR, although other Nodes have one", nodes, family)
	}
	for _, tt := range []struct {
		podCIDRs [][]string
		want     []string
	}{
		{[][]string{{v4}, {v4}}, nil},
		{[][]string{{v4, v6}, {v6, v4}}, nil},
		{[][]string{{v4, v6}, {}}, nil},
		{[][]string{{v4}, {v4, v6}, {v4}}, []string{warning("IPv6", "n0 n2")}},
		{[][]string{{v6, v4}, {v6}}, []string{warning("IPv4", "n1")}},
		{[][]string{{v4}, {v6}}, []string{warning("IPv4", "n1"), warning("IPv6", "n0")}},
	} {
		var nodes []cluster.NodeStatus
		for i, cidrs := range tt.podCIDRs {
			name := fmt.Sprint("n", i)
			nodes = append(nodes, cluster.NodeStatus{Node: name, Report: new(healthyReport(name)), Object: &corev1.Node{Spec: corev1.NodeSpec{PodCIDRs: cidrs}}})
		}
		c := New(nodes)
		var got []string
		for _, p := range c.Problems {
			got = append(got, fmt.Sprintf("%s %s %v: %s", p.Severity, p.Code, p.Nodes, p.Detail))
		}
		if !slices.Equal(got, tt.want) || !c.Healthy {
			t.Errorf("pod CIDRs %v: got %q and healthy %t, want %q and healthy", tt.podCIDRs, got, c.Healthy, tt.want)
		}
	}
}
