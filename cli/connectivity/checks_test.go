package connectivity

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/echo"
	"github.com/kithnet/kith/internal/kithtest"
)

// testTopology returns a topology with the given number of nodes. families has one textual address prefix per IP
// family, such as "10.0.0." or "fd00::", to which a host number is appended.
func testTopology(nodes int, families ...string) topology {
	p := topology{Namespace: "kith-test-x", NodePort: 30001, HostPort: 20001, Timeout: 10 * time.Second}
	address := func(number int) (all []netip.Addr) {
		for _, family := range families {
			all = append(all, netip.MustParseAddr(fmt.Sprint(family, number)))
		}
		return all
	}
	p.ServiceIPs, p.LocalServiceIPs = address(101), address(102)
	for i := 1; i <= nodes; i++ {
		p.Nodes = append(p.Nodes, node{Name: fmt.Sprint("n", i), Addresses: address(i),
			OpenPod: pod{fmt.Sprint("open-", i), address(10 * i)}, ClosedPod: pod{fmt.Sprint("closed-", i), address(10*i + 1)}})
	}
	return p
}

// TestPlannedConnectionsMatchGolden checks which connections are tested in single-node, two-node and dual-stack
// clusters.
func TestPlannedConnectionsMatchGolden(t *testing.T) {
	outside := testTopology(1, "10.0.0.")
	outside.ExternalHosts = []string{"192.0.2.1:443"}
	for name, p := range map[string]topology{
		"one node": outside, "two nodes": testTopology(2, "10.0.0."), "two families": testTopology(2, "10.0.0.", "fd00::"),
	} {
		t.Run(name, func(t *testing.T) {
			var out strings.Builder
			cut, left := establishedChecks(p)
			for _, c := range slices.Concat(basicChecks(p), []check{throughputCheck(p)}, policyChecks(p), []check{cut, left}) {
				fmt.Fprintf(&out, "%s: %s\n", c.Name, c.Title)
				if len(c.Connections) == 0 {
					fmt.Fprintf(&out, "  not run: %s\n", c.SkipReason)
				}
				for _, w := range c.Connections {
					fmt.Fprintf(&out, "  %s → %s: %s %s", w.From, w.To, w.Pod, w.Request)
					if len(w.Servers) > 0 {
						fmt.Fprintf(&out, ", %s answers", strings.Join(w.Servers, " or "))
					}
					if len(w.Source) > 0 {
						fmt.Fprintf(&out, " and sees %s", w.Source)
					}
					fmt.Fprintf(&out, "  (kith why %s/%s %s)\n", p.Namespace, w.Pod, w.Target)
				}
			}
			kithtest.Golden(t, "testdata/"+strings.ReplaceAll(name, " ", "-")+".txt", out.String())
		})
	}
}

func TestUnexpectedReplyIsDescribedAsMismatch(t *testing.T) {
	w := connection{Servers: []string{"a", "b"}, Source: []netip.Addr{netip.MustParseAddr("10.0.0.1")}}
	denied := connection{Request: echo.Request{Kind: echo.ExpectBlocked, Timeout: time.Second}}
	for _, tt := range []struct {
		way   connection
		reply echo.Reply
		want  string
	}{
		{w, echo.Reply{Server: "a", ClientAddress: "10.0.0.1:5"}, ""},
		{w, echo.Reply{Error: "no answer"}, "no answer"},
		{w, echo.Reply{Server: "c", ClientAddress: "10.0.0.1:5"}, `got a response from "c", expected a or b`},
		{w, echo.Reply{Server: "b", ClientAddress: "10.0.0.2:5"}, "the source address was translated to 10.0.0.2:5"},
		{denied, echo.Reply{Server: "a"}, "a is still reachable after 1s"},
		{denied, echo.Reply{Unresponsive: true}, ""},
	} {
		if got := tt.way.mismatch(tt.reply); got != tt.want {
			t.Errorf("%+v: got %q, want %q", tt.reply, got, tt.want)
		}
	}
}

func TestEstablishedConnectionsMustBreakOnlyIfPolicyDeniesThem(t *testing.T) {
	open, closed := echo.Reply{Server: "a"}, echo.Reply{Unresponsive: true}
	opened := []echo.Reply{open, open, open, open, {Unresponsive: true, Error: "no answer"}}
	now := []echo.Reply{closed, open, open, closed, closed}
	var got []string
	for _, r := range testTopology(1, "10.0.0.").evaluateEstablishedConnections(opened, now, 2) {
		got = append(got, r.Error)
	}
	want := []string{"", "is still open 10s after the policy was created", "", "was cut although the policy allows it", "failed to connect before the policy was created: no answer"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// agentWithCounters returns the status of node n1 or n2. The node has dropped unencryptedDrops unencrypted packets, and
// has sent sentBytes through the tunnel to the other node.
func agentWithCounters(node string, unencryptedDrops uint64, sentBytes int64) Agent {
	other := map[string]string{"n1": "n2", "n2": "n1"}[node]
	return Agent{Node: node, Report: &agentapi.Report{
		Node: node, Ready: true, GuardDrops: []agentapi.DropCount{{Cause: "leaves-in-clear", Count: unencryptedDrops}, {Cause: "spoofed", Count: unencryptedDrops * 7}},
		Peers: []agentapi.Peer{{Node: other, TxBytes: sentBytes}, {Node: "elsewhere"}}, TunnelPaths: []agentapi.TunnelPath{{Node: other, MTU: 1400}},
	}}
}

func TestTunnelCheckComparesAgentCounters(t *testing.T) {
	before := []Agent{agentWithCounters("n1", 5, 100), agentWithCounters("n2", 0, 100)}
	rekeyed, withoutCounters := agentWithCounters("n1", 5, 0), agentWithCounters("n1", 5, 1000)
	rekeyed.Report.Keys.Generation++
	withoutCounters.Report.GuardDrops = nil
	for _, tt := range []struct {
		name     string
		nodes    []string
		after    []Agent
		want     Outcome
		wantText string
	}{
		{"all traffic uses the tunnel", []string{"n1", "n2"}, []Agent{agentWithCounters("n1", 5, 1100), agentWithCounters("n2", 0, 1100)}, Passed, "verified on 2 of 2 nodes, MTU 1400 []"},
		{"one node", []string{"n1"}, []Agent{agentWithCounters("n1", 5, 100)}, NotRun, "only one node, so there is no traffic between nodes []"},
		{"packets bypass the tunnel", []string{"n1", "n2"}, []Agent{agentWithCounters("n1", 8, 1100), agentWithCounters("n2", 0, 1100)}, Failed, "3 packets dropped: leaves-in-clear"},
		{"too few bytes in the tunnel", []string{"n1", "n2"}, []Agent{agentWithCounters("n1", 5, 1099), agentWithCounters("n2", 0, 1100)}, Failed, "only 999 of 1000 bytes went through the tunnel"},
		{"key rotation resets the counters", []string{"n1", "n2"}, []Agent{rekeyed, agentWithCounters("n2", 0, 1100)}, Passed, "2 of 2"},
		{"an agent does not respond", []string{"n1", "n2"}, []Agent{{Node: "n1", Error: "no"}, agentWithCounters("n2", 0, 1100)}, Passed, "1 of 2"},
		{"agents without drop counters", []string{"n1", "n2"}, []Agent{withoutCounters}, NotRun, "no agent reported drop counters"},
	} {
		r := checkTunnel(before, tt.after, tt.nodes, 1000)
		if text := fmt.Sprintf("%s %v", r.Summary, r.Failures); r.Outcome != tt.want || !strings.Contains(text, tt.wantText) {
			t.Errorf("%s: got %s, %s; want %s, %s", tt.name, r.Outcome, text, tt.want, tt.wantText)
		}
	}
}
