package nodepaths

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/internal/echo"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
)

// planFor plans the paths of dual-stack nodes in the given sites. The first node runs the API server.
func planFor(nodeTraffic string, sites ...string) []Result {
	var nodes []*corev1.Node
	for i, site := range sites {
		n := &corev1.Node{}
		n.Name = fmt.Sprint("n", i+1)
		n.Labels, n.Annotations = map[string]string{overlay.SiteLabel: site}, map[string]string{overlay.NodeTrafficAnnotation: nodeTraffic}
		for _, prefix := range []string{"192.0.2.", "fd00::"} {
			n.Status.Addresses = append(n.Status.Addresses, corev1.NodeAddress{Type: corev1.NodeInternalIP, Address: fmt.Sprint(prefix, i+1)})
		}
		nodes = append(nodes, n)
	}
	return plan(nodes, []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:6443")})
}

// respond returns a copy of the paths in which the listed addresses give the response, and all others connect.
func respond(paths []Result, response Response, addresses string) []Result {
	paths = slices.Clone(paths)
	for i, p := range paths {
		if paths[i].Response = Connected; slices.Contains(strings.Fields(addresses), p.Address.String()) {
			paths[i].Response = response
		}
	}
	return paths
}

func addressesOf(results []Result) string {
	var all []string
	for _, r := range results {
		all = append(all, r.Address.String())
	}
	return strings.Join(all, " ")
}

func TestPlanCoversEachClassOfPortsInEachFamily(t *testing.T) {
	for _, tt := range []struct {
		name  string
		paths []Result
		count int
		toN2  string
	}{
		{"one node", planFor("all", "a"), 0, ""},
		{"one site", planFor("all", "a", "a", "a", "a"), 48, "192.0.2.2:10250 192.0.2.2:10256 192.0.2.2:6443 [fd00::2]:10250 [fd00::2]:10256 [fd00::2]:6443"},
		{"two sites", planFor("sites", "a", "b"), 8, "192.0.2.2:10250 192.0.2.2:10256 [fd00::2]:10250 [fd00::2]:10256"},
		{"two sites without node routes", planFor("", "a", "b"), 0, ""},
	} {
		if len(tt.paths) != tt.count {
			t.Errorf("%s: got %d paths, want %d", tt.name, len(tt.paths), tt.count)
		}
		if got := addressesOf(slices.DeleteFunc(tt.paths, func(r Result) bool { return r.From != "n1" || r.To != "n2" })); got != tt.toN2 {
			t.Errorf("%s: got %s, want %s", tt.name, got, tt.toN2)
		}
	}
}

func TestBlockedPathIsBrokenOnlyWithEvidence(t *testing.T) {
	for _, tt := range []struct{ name, nodeTraffic, blocked, want string }{
		{"one family", "all", "[fd00::2]:10250", "[fd00::2]:10250"},
		{"both families", "all", "[fd00::2]:10256 192.0.2.2:10256", ""},
		{"the API server", "all", "[fd00::1]:6443 192.0.2.1:6443", "192.0.2.1:6443"},
		{"only pods use the tunnel", "pods", "[fd00::2]:10250", ""},
		{"not routed by Kith", "", "[fd00::2]:10250", ""},
	} {
		if got := addressesOf(Broken(respond(planFor(tt.nodeTraffic, "", ""), Blocked, tt.blocked))); got != tt.want {
			t.Errorf("%s: got %q, want %q", tt.name, got, tt.want)
		}
	}
}

func TestPathIsLostIfItRespondsWorse(t *testing.T) {
	const address = "192.0.2.2:10256"
	for _, tt := range []struct {
		nodeTraffic   string
		before, after Response
		want          string
	}{
		{"all", Connected, Refused, address}, {"all", Refused, Blocked, address}, {"all", Connected, Untested, address},
		{"all", Blocked, Blocked, ""}, {"all", Blocked, Untested, ""}, {"all", Untested, Blocked, ""}, {"", Connected, Blocked, ""},
	} {
		lost := Lost(respond(planFor("", "", ""), tt.before, address), respond(planFor(tt.nodeTraffic, "", ""), tt.after, address))
		if got := addressesOf(lost); got != tt.want {
			t.Errorf("%+v: got %q", tt, got)
		}
	}
}

func TestRepliesDistinguishOpenFromClosedPorts(t *testing.T) {
	open, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = open.Close() }()
	const question = `{"kind": "connect", "network": "tcp", "address": "%s", "within": %d, "once": true}`
	text := fmt.Sprintf("["+question+","+question+"]", open.Addr(), time.Hour, kithtest.ReservePort(t), time.Hour)
	stdin, keepOpen := io.Pipe()
	defer func() { _ = keepOpen.Close() }()
	var replies bytes.Buffer
	if err := echo.Client(t.Context(), io.MultiReader(strings.NewReader(text), stdin), &replies); err != nil {
		t.Fatal(err)
	}
	results := []*Result{{}, {}}
	if err := readReplies(&replies, results); err != nil || results[0].Response != Connected || results[1].Response != Refused {
		t.Errorf("got %+v and %+v (%v), want Connected and Refused", results[0], results[1], err)
	}
}
