package agent

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/conditions"
	"github.com/kithnet/kith/policy/conditions/exchange"
	"github.com/kithnet/kith/policy/egress"
	policykube "github.com/kithnet/kith/policy/kube"
	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
)

// reportAnnotations implements exchange.Nodes with fixed annotations.
type reportAnnotations map[string]string

func (a reportAnnotations) PolicyDigests() map[string]string                { return a }
func (reportAnnotations) PublishPolicyDigest(context.Context, string) error { return nil }

func TestEnforcedConditionOfEveryKindFollowsTheNodes(t *testing.T) {
	var policies policykube.AppliedPolicies
	policies.Record(policykube.Change{Name: policy.Name{Name: "o"}, ClusterPolicy: &policykube.ClusterPolicyState{Name: "o", UID: "1"}})
	policies.MarkCommitted()
	gateways := []egress.EgressGateway{{Name: "o", UID: "2", Destinations: kithtest.Prefixes("192.0.2.0/24")}}
	firewalls := []nodefirewall.NodeFirewall{firewalltest.NodeFirewall(t, "o", "ingress: []")}
	current := policies.Digest() + "+" + egress.Report(gateways, nil) + "~" + nodefirewall.NodeReport(&agentapi.NodeFirewall{Version: nodefirewall.Version(firewalls)})

	kinds := []struct {
		name, ifFalse, ifUnknown string
		conditions               func([]conditions.Node) []metav1.Condition
	}{
		{"ClusterNetworkPolicy", "Waiting", "AgentDown", func(nodes []conditions.Node) []metav1.Condition {
			return policies.Conditions(nil).Updates(nodes)[0].Conditions
		}},
		{"EgressGateway", "Waiting", "AgentDown", func(nodes []conditions.Node) []metav1.Condition {
			return egress.Statuses(egress.Rules{Objects: gateways}, egress.Cluster{Nodes: nodes})[0].Conditions
		}},
		{"NodeFirewall", "Pending", "AgentUnresponsive", func(nodes []conditions.Node) []metav1.Condition {
			var selected []nodefirewall.ReportingNode
			for _, n := range nodes {
				selected = append(selected, nodefirewall.ReportingNode{Node: n})
			}
			return nodefirewall.Conditions(firewalls, selected, firewalltest.Network(), time.Now())["o"]
		}},
	}
	// Node n1 is the writer and up to date. The cases describe node n2.
	for name, tt := range map[string]struct{ annotation, sent, live, unmigrated, want string }{
		"up to date":                 {annotation: current, live: "n2", want: "True True True"},
		"direct report":              {annotation: "direct:n2", sent: current, live: "n2", want: "True True True"},
		"deleted Node still gossips": {annotation: current, live: "n2 n3", want: "True True True"},
		"behind":                     {annotation: "0+0:0~0:open", live: "n2", want: "False False False"},
		"direct report is missing":   {annotation: "direct:n2", live: "n2", want: "False False False"},
		"nothing applied yet":        {live: "n2", want: "False False False"},
		"dead agent":                 {annotation: current, want: "Unknown Unknown Unknown"},
		"dead after a direct report": {annotation: "direct:n2", sent: current, want: "Unknown Unknown Unknown"},
		"dead and behind":            {annotation: "0+0:0~0:open", want: "False False False"},
		"unmigrated":                 {unmigrated: "n2", want: "False False False"},
		"migration rolled back":      {annotation: current, unmigrated: "n2", want: "False False False"},
		"agent knows only policies":  {annotation: policies.Digest(), live: "n2", want: "True False False"},
	} {
		synctest.Test(t, func(t *testing.T) {
			annotations := reportAnnotations{"n1": current}
			if tt.annotation != "" {
				annotations["n2"] = tt.annotation
			}
			e := exchange.Exchange{Node: "n1", Nodes: annotations, WriterName: func() string { return "n1" }}
			if tt.sent != "" {
				e.Receive("n2", []byte(tt.sent))
			}
			membership := func() exchange.Membership {
				return exchange.Membership{All: []string{"n1", "n2"}, LiveNodes: strings.Fields("n1 " + tt.live), UnmigratedNodes: strings.Fields(tt.unmigrated)}
			}
			e.Collect(membership)
			time.Sleep(time.Minute) // a new writer waits for the other agents
			nodes, writes := e.Collect(membership)
			if !writes {
				t.Fatalf("%s: the writer does not write", name)
			}
			for i, kind := range kinds {
				got, status := kind.conditions(nodes)[1], strings.Fields(tt.want)[i]
				reason := map[string]string{"True": "Enforced", "False": kind.ifFalse, "Unknown": kind.ifUnknown}[status]
				if got.Type != "Enforced" || string(got.Status) != status || got.Reason != reason {
					t.Errorf("%s, %s: got %+v, want Enforced=%s with reason %s", name, kind.name, got, status, reason)
				}
				if strings.Contains(got.Message, "n1") || strings.Contains(got.Message, "n2") == (status == "True") {
					t.Errorf("%s, %s: got %q, want it to name exactly the nodes at fault", name, kind.name, got.Message)
				}
			}
		})
	}
}
