package status

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/overlay"
)

// siteCluster returns the nodes hub, home and office, each in its own site. The tunnels that down lists as "a-b" are
// unresponsive in both directions.
func siteCluster(now time.Time, down ...string) []cluster.NodeStatus {
	var nodes []cluster.NodeStatus
	names := []string{"hub", "home", "office"}
	for _, from := range names {
		r := healthyReport(from)
		r.Claim.SigningKey = "key-of-" + from
		for _, to := range names {
			if slices.Contains(down, from+"-"+to) || slices.Contains(down, to+"-"+from) {
				addPath(&r, to, faultUnresponsive|faultGossipDead, now)
			} else if to != from {
				addPath(&r, to, 0, now)
			}
		}
		object := &corev1.Node{}
		object.Labels = map[string]string{overlay.SiteLabel: from}
		nodes = append(nodes, cluster.NodeStatus{Node: from, Report: &r, Object: object})
	}
	nodes[0].Object.Labels, nodes[0].Object.Annotations = nil, map[string]string{
		overlay.HubAnnotation:          "192.0.2.1:51820",
		overlay.NATEndpointsAnnotation: "home 192.0.2.2:1 192.0.2.2:2\noffice 192.0.2.3:1 192.0.2.3:2\n",
	}
	return nodes
}

func TestFailedTunnelsAreAttributedToTheirCause(t *testing.T) {
	now := time.Now()
	type nodes = []cluster.NodeStatus
	homeIsolated := []string{"home-hub", "home-office"}
	hubUnreachable := agentapi.Problem{Code: agentapi.CodeHubUnreachable, Severity: agentapi.SeverityError, Object: "node hub"}
	keyChanged := func(key string) []agentapi.Problem {
		return []agentapi.Problem{{Code: agentapi.CodeSigningKeyChanged, Severity: agentapi.SeverityWarning, Object: "node home", Subject: key}}
	}
	for _, tt := range []struct {
		name             string
		down             []string
		change           func(nodes)
		want, wantRemedy string
	}{
		{"blocked UDP", homeIsolated, func(n nodes) { n[1].Report.Diagnostics = []agentapi.Problem{hubUnreachable} },
			"error HubUnreachable node hub", "outbound UDP"},
		{"refused pod CIDR", homeIsolated, func(n nodes) {
			refusal := []agentapi.Problem{{Code: agentapi.CodePodCIDRRefused, Severity: agentapi.SeverityWarning, Object: "node home"}}
			n[0].Report.Diagnostics, n[2].Report.Diagnostics = refusal, refusal
		}, "error PodCIDRRefused node home", ""},
		{"lost state", homeIsolated, func(n nodes) {
			n[0].Report.Diagnostics, n[1].Report.Diagnostics = keyChanged("key-of-home"), []agentapi.Problem{hubUnreachable}
		}, "error SigningKeyChanged node home", ""},
		{"lost state and not ready", homeIsolated, func(n nodes) {
			n[0].Report.Diagnostics = keyChanged("key-of-home")
			n[1].Report.Ready, n[1].Report.NotReadyCause = false, agentapi.CauseKeyNotAccepted
		}, "error SigningKeyChanged node home", ""},
		{"the text is not read", nil, func(n nodes) {
			n[0].Report.Diagnostics = keyChanged("")
			n[0].Report.Diagnostics[0].Detail = "signing key key-of-home does not match"
		}, "warning SigningKeyChanged node home", ""},
		{"modified Node", nil, func(n nodes) { n[0].Report.Diagnostics = keyChanged("another") }, "warning SigningKeyChanged node home", ""},
		{"forgotten label", homeIsolated, func(n nodes) { n[1].Object.Labels, n[1].Published = nil, true },
			"error SiteMismatch node home", "label --overwrite node home"},
		{"firewall in the hub's site", []string{"home-hub"}, func(n nodes) { n[1].Object.Labels = nil },
			"error PeersSilent node home, error PeersSilent node hub", "firewalls"},
		{"shared label", []string{"home-office"}, func(n nodes) { n[2].Object.Labels = n[1].Object.Labels },
			"error SiteMismatch node home, error SiteMismatch node office", "label --overwrite node home"},
		{"shared label on a working tunnel", nil, func(n nodes) {
			n[2].Object.Labels = n[1].Object.Labels
			n[1].Report.Diagnostics = []agentapi.Problem{{Code: agentapi.CodeGossipPortBlocked, Severity: agentapi.SeverityError, Object: "node office"}}
		}, "error SiteMismatch node office", "label --overwrite node office"},
		{"firewall behind one router", []string{"home-office"}, func(n nodes) {
			n[2].Object.Labels = n[1].Object.Labels
			n[0].Object.Annotations[overlay.NATEndpointsAnnotation] = "home 192.0.2.2:1 192.0.2.2:2\noffice 192.0.2.2:3 192.0.2.2:4\n"
		}, "error PeersSilent node home, error PeersSilent node office", "firewalls"},
		{"no hub", homeIsolated, func(n nodes) {
			n[0].Object.Annotations = nil
			n[1].Report.Diagnostics = []agentapi.Problem{{Code: agentapi.CodeHubMissing, Severity: agentapi.SeverityWarning}}
		}, "error HubMissing ", ""},
		{"Nodes cannot be listed", []string{"home-office"}, func(n nodes) {
			for i := range n {
				n[i].Object = nil
			}
		}, "error PeersSilent node home, error PeersSilent node office", "firewalls"},
	} {
		all := siteCluster(now, tt.down...)
		tt.change(all)
		var got []string
		found := New(all).Problems
		for _, p := range found {
			got = append(got, fmt.Sprint(p.Severity, " ", p.Code, " ", p.Object))
		}
		if strings.Join(got, ", ") != tt.want || !strings.Contains(found[0].Remedy, tt.wantRemedy) {
			t.Errorf("%s: got %q in %+v, want %s with the remedy %q", tt.name, got, found, tt.want, tt.wantRemedy)
		}
	}
}
