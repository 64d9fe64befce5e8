package status

import (
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
)

func TestNodeWithoutCurrentFirewallIsAnError(t *testing.T) {
	objects := []nodefirewall.NodeFirewall{firewalltest.NodeFirewall(t, "web", "")}
	node := func(name string, f *agentapi.NodeFirewall) cluster.NodeStatus {
		return cluster.NodeStatus{Node: name, Object: &corev1.Node{}, Report: &agentapi.Report{Ready: true, NodeFirewall: f}}
	}
	c := Cluster{Healthy: true, Nodes: []cluster.NodeStatus{
		node("current", &agentapi.NodeFirewall{Version: nodefirewall.Version(objects), EnforcedNames: []string{"web"}, ManagementPorts: []uint16{22, 6443}, PublicManagementPorts: []uint16{6443}}),
		node("older", nil), node("inherited", &agentapi.NodeFirewall{}), {Node: "dead"},
	}}
	if c.CheckNodeFirewalls(objects, objects); c.Healthy || !slices.Equal(c.Problems[0].Nodes, []string{"older", "inherited"}) {
		t.Errorf("got healthy %t and %+v, want an error for two nodes", c.Healthy, c.Problems)
	}
	var out strings.Builder
	printNodeFirewalls(&out, c.Nodes)
	const want = "web restricted: 22; open to all: 6443 current none all ports are open older unknown unknown inherited, dead " +
		"After a reboot, these nodes are open until their agent runs (see bootProtection): current"
	if got := strings.Join(strings.Fields(out.String()), " "); !strings.HasSuffix(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
