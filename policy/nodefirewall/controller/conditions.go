package controller

import (
	"context"
	"slices"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/policy/conditions"
	"github.com/kithnet/kith/policy/conditions/writer"
	"github.com/kithnet/kith/policy/nodefirewall"
)

// Conditions returns what the writer of conditions needs for NodeFirewalls. set stores a NodeFirewall's conditions.
func (c *Controller) Conditions(set func(context.Context, nodefirewall.NodeFirewall, []metav1.Condition) error) writer.Kind {
	return writer.Kind{
		Name: nodefirewall.Kind, Changed: c.StatusChanged.Subscribe(),
		HasObjects: func() bool { s, _ := c.state(); return len(s.all) > 0 },
		Updates: func(nodes []conditions.Node) (all []conditions.Update) {
			s, _ := c.state()
			byName := nodefirewall.Conditions(s.all, c.labeledNodes(nodes), s.network, time.Now())
			for _, o := range s.all {
				want := byName[o.Name]
				all = append(all, conditions.Update{UID: o.UID, Conditions: want, Write: func(ctx context.Context) error { return set(ctx, o, want) }})
			}
			return all
		},
	}
}

// labeledNodes returns every Node, sorted by name, with its labels and its report. It includes nodes without a report,
// because a firewall also selects nodes that run no agent and no pods.
func (c *Controller) labeledNodes(reporting []conditions.Node) (all []nodefirewall.ReportingNode) {
	for _, n := range c.Nodes(nil) {
		all = append(all, nodefirewall.ReportingNode{Node: conditions.Find(reporting, n.Name), Labels: n.Labels})
	}
	slices.SortFunc(all, func(a, b nodefirewall.ReportingNode) int { return strings.Compare(a.Name, b.Name) })
	return all
}
