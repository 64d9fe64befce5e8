package engine

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
)

func TestReusedNodeIPIsAnErrorUntilDeadNodeIsDeleted(t *testing.T) {
	node := func(name, ip, cidr string, created int64) overlay.Node {
		ips := kithtest.Addrs(ip)
		return overlay.Node{
			Name: name, Created: time.Unix(created, 0), InternalIPs: ips, EndpointIPs: ips, PodCIDRs: kithtest.Prefixes(cidr), NodeTraffic: overlay.FromAllNodes,
		}
	}
	nodes := []overlay.Node{node("self", "192.0.2.1", "10.0.1.0/24", 1), node("new", "192.0.2.2", "10.0.3.0/24", 3), node("dead", "192.0.2.2", "10.0.2.0/24", 2)}
	compute := func(nodes []overlay.Node) (reachable bool, duplicate agentapi.Problem) {
		mesh, all := overlay.Compute(overlay.Local{Name: "self", UnderlayMTU: 1500, Routing: &overlay.Routing{EncryptNodes: true}}, nodes, nil, nil)
		for _, p := range all {
			if d := Diagnose(p); d.Code == agentapi.CodeDuplicateNodeAddress {
				duplicate = d
			}
		}
		return slices.Contains(mesh.NodeAddresses, nodes[1].EndpointIPs[0]), duplicate
	}
	if _, got := compute(nodes); got.Severity != agentapi.SeverityError || !strings.Contains(got.Detail, "node dead") || !strings.Contains(got.Remedy, "kubectl delete node") {
		t.Errorf("got %+v, want an error that names the dead Node and the remedy", got)
	}
	if reachable, got := compute(nodes[:2]); !reachable || got.Code != "" {
		t.Errorf("after the remedy: got reachable %t and %+v, want a reachable IP and no problem", reachable, got)
	}
	nodes[2].Labels = map[string]string{overlay.SiteLabel: "other"}
	if _, got := compute(nodes); got.Severity != agentapi.SeverityWarning {
		t.Errorf("in another site: got %+v, want a warning", got)
	}
}
