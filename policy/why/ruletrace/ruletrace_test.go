package ruletrace

import (
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"sync"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/sim"
)

// newTestNode returns a node with the pods web and api. A policy allows ingress to api only on TCP port 80.
func newTestNode() Node {
	c := policy.Cluster{
		Namespaces: []identity.Namespace{{Name: "shop"}},
		Pods: []identity.Pod{
			{Namespace: "shop", Name: "web", Addresses: kithtest.Addrs("10.244.1.2")},
			{Namespace: "shop", Name: "api", Addresses: kithtest.Addrs("10.244.1.3"), Labels: map[string]string{"app": "api"}},
		},
		Nodes: []policy.Node{
			{Name: "n-1", PodCIDRs: kithtest.Prefixes("10.244.1.0/24"), Addresses: kithtest.Addrs("192.0.2.1"), MeshIPs: kithtest.Addrs("10.244.1.1")},
			{Name: "n-2", PodCIDRs: kithtest.Prefixes("10.244.2.0/24"), Addresses: kithtest.Addrs("192.0.2.2"), MeshIPs: kithtest.Addrs("10.244.2.1")},
		},
		Policies: []policy.Policy{{
			Namespace: "shop", Name: "closed", Subject: labels.SelectorFromSet(labels.Set{"app": "api"}),
			Ingress: &policy.Rules{{AllPeers: true, Ports: []policy.Port{{Protocol: identity.TCP, First: 80, Last: 80}}}},
		}},
	}
	in := compiletest.NodeInput(c, "n-1")
	in.Network.PodRanges = kithtest.Prefixes("10.244.0.0/16")
	rules := compiletest.Compile(in)
	return Node{
		Network: func() compile.Network { return compile.Network{Node: "n-1", Nodes: c.Nodes} },
		Pods: func() (all []Pod) {
			for _, a := range in.Attachments {
				all = append(all, Pod{Attachment: cni.Attachment{Addresses: a.Addresses}, CompilerInput: a})
			}
			return all
		},
		WithTable:         func(look func(sim.Table) error) error { return look(compiletest.MemoryTable(rules)) },
		HostFirewallDrops: func() []string { return []string{"a firewall drops"} },
		ConntrackFull:     func() []string { return nil },
		IsListening:       func(_ cni.Attachment, _ uint8, to netip.AddrPort) (bool, error) { return to.Port() == 80, nil },
		Log:               slog.New(slog.DiscardHandler),

		HasAddress: func(ip netip.Addr) bool { return ip.String() == "169.254.20.10" },
	}
}

// TestGuardOfThePodRangeIsNoPolicyVerdict checks that the guard's drop raises no alarm about the kernel. A check of
// Node.Inspect explains it.
func TestGuardOfThePodRangeIsNoPolicyVerdict(t *testing.T) {
	flow := policy.Flow{Source: netip.MustParseAddr("10.244.1.2"), Destination: netip.MustParseAddr("10.244.9.5"), Protocol: identity.TCP, Port: 80}
	if got, err := newTestNode().Simulate([]policy.Flow{flow}); err != nil || !got[0].Accepted {
		t.Errorf("got %+v (%v), want the flow to pass the policies", got, err)
	}
}

func getTrace(h http.Handler, query string) (int, string) {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, agentapi.NodeTracePath+"?"+query, nil))
	return w.Code, strings.TrimSpace(w.Body.String())
}

func webToAPIQuery(port uint16, protocol uint8) string {
	return agentapi.Flow{Source: netip.MustParseAddr("10.244.1.2"), Destination: netip.MustParseAddr("10.244.1.3"), Protocol: protocol, Port: port}.Query().Encode()
}

// TestHandlerReportsKernelVerdictAndListener checks the kernel's verdict and whether the destination is listening.
// Listening must be omitted if it cannot be determined.
func TestHandlerReportsKernelVerdictAndListener(t *testing.T) {
	broken := newTestNode()
	broken.IsListening = func(cni.Attachment, uint8, netip.AddrPort) (bool, error) { return false, errors.New("no sandbox") }
	for _, tt := range []struct {
		name                string
		node                Node
		query               string
		wantPasses          bool
		wantDroppedByPrefix string
		wantListeningJSON   string
	}{
		{"open", newTestNode(), webToAPIQuery(80, 6), true, "", "true"},
		{"closed", newTestNode(), webToAPIQuery(81, 6), false, "n-1 ", "false"},
		{"without ports", newTestNode(), webToAPIQuery(0, 1), false, "n-1 ", "null"},
		{"no sandbox", broken, webToAPIQuery(80, 6), true, "", "null"},
	} {
		code, body := getTrace(Handler(tt.node), tt.query)
		var trace agentapi.NodeTrace
		if err := json.Unmarshal([]byte(body), &trace); err != nil || code != http.StatusOK {
			t.Errorf("%s: got %d %s, want 200 and JSON", tt.name, code, body)
			continue
		}
		listening, _ := json.Marshal(trace.Listening)
		if trace.Accepted != tt.wantPasses || !strings.HasPrefix(trace.DroppedBy, tt.wantDroppedByPrefix) || (trace.DroppedBy == "") != tt.wantPasses || string(listening) != tt.wantListeningJSON {
			t.Errorf("%s: got %s, want passes %t, dropped by %q and listening %s", tt.name, body, tt.wantPasses, tt.wantDroppedByPrefix, tt.wantListeningJSON)
		}
	}
}

// TestTraceCoversNodeIPsFirewallsAndFullConntrack checks traces to a listener in the host namespace, from another node
// (seen as its WireGuard mesh IP), and with a full conntrack table. Other firewalls must be reported only for forwarded
// traffic.
func TestTraceCoversNodeIPsFirewallsAndFullConntrack(t *testing.T) {
	full := newTestNode()
	full.ConntrackFull = func() []string { return []string{"no room"} }
	for _, tt := range []struct {
		name, from, to string
		node           Node
		want           string
	}{
		{"to the node", "10.244.1.2", "192.0.2.1", newTestNode(), `{"passes":true,"source":"10.244.1.2","listening":true}`},
		{"to its link-local IP", "10.244.1.2", "169.254.20.10", newTestNode(), `{"passes":true,"source":"10.244.1.2","listening":true,"isLinkLocalOfNode":true,"hasDialedIP":true}`},
		{"to another link-local IP", "10.244.1.2", "169.254.20.11", newTestNode(), `{"passes":true,"source":"10.244.1.2","obstacles":["a firewall drops"]}`},
		{"forwarded", "10.244.1.2", "192.0.2.9", newTestNode(), `{"passes":true,"source":"10.244.1.2","obstacles":["a firewall drops"]}`},
		{"from the node, conntrack full", "192.0.2.1", "10.244.1.3", full, `{"passes":true,"source":"192.0.2.1","obstacles":["no room"],"listening":true}`},
		{"another node", "192.0.2.2", "10.244.1.3", newTestNode(), `{"passes":true,"source":"10.244.2.1","obstacles":["a firewall drops"],"listening":true}`},
	} {
		f := agentapi.Flow{Source: netip.MustParseAddr(tt.from), Destination: netip.MustParseAddr(tt.to), Protocol: 6, Port: 80}
		if code, got := getTrace(Handler(tt.node), f.Query().Encode()); code != http.StatusOK || got != tt.want {
			t.Errorf("%s: %d %s, want %s", tt.name, code, got, tt.want)
		}
	}
}

// TestHandlerRejectsBadAndExcessRequests covers an invalid flow, an unreadable table, and more than
// maxConcurrentRequests.
func TestHandlerRejectsBadAndExcessRequests(t *testing.T) {
	if code, body := getTrace(Handler(newTestNode()), "source=x"); code != http.StatusBadRequest || !strings.HasPrefix(body, "source: ") {
		t.Errorf("unexpected response: %d %s", code, body)
	}
	broken := newTestNode()
	broken.WithTable = func(func(sim.Table) error) error { return errors.New("no permission") }
	if code, body := getTrace(Handler(broken), webToAPIQuery(80, 6)); code != http.StatusInternalServerError || !strings.Contains(body, "no permission") {
		t.Errorf("unexpected response: %d %s", code, body)
	}
	slow, started, release := newTestNode(), make(chan struct{}, maxConcurrentRequests), make(chan struct{})
	slow.WithTable = func(func(sim.Table) error) error { started <- struct{}{}; <-release; return nil }
	h := Handler(slow)
	codes := make(chan int, maxConcurrentRequests+1)
	var all sync.WaitGroup
	for range maxConcurrentRequests + 1 {
		all.Go(func() { code, _ := getTrace(h, webToAPIQuery(80, 6)); codes <- code })
	}
	if code := <-codes; code != http.StatusTooManyRequests {
		t.Errorf("first response: got status %d, want 429", code)
	}
	if <-started; len(started) > 0 {
		t.Error("two requests read the table concurrently")
	}
	close(release)
	all.Wait()
	for range maxConcurrentRequests {
		if code := <-codes; code != http.StatusOK {
			t.Errorf("queued request: got status %d, want 200", code)
		}
	}
}

// TestExternalHostCannotReachPodIPDirectly checks that the prerouting rules drop such traffic unless it was sent to a
// NodePort.
func TestExternalHostCannotReachPodIPDirectly(t *testing.T) {
	f := agentapi.Flow{Source: netip.MustParseAddr("203.0.113.7"), Destination: netip.MustParseAddr("10.244.1.3"), Protocol: 6, Port: 80}
	if _, body := getTrace(Handler(newTestNode()), f.Query().Encode()); !strings.Contains(body, `"result":"failed","cause":"DroppedByGuard","detail":"Kith drops `) {
		t.Errorf("to the pod IP: got %s, want a failed check that says that Kith drops it", body)
	}
	f.Via = netip.MustParseAddrPort("192.0.2.1:30080")
	if _, body := getTrace(Handler(newTestNode()), f.Query().Encode()); !strings.Contains(body, `"passes":true`) || strings.Contains(body, "checks") {
		t.Errorf("to a NodePort: got %s, want it to pass without checks", body)
	}
}

func TestOtherListenAddressesAreReportedOnlyWithoutListener(t *testing.T) {
	n := newTestNode()
	n.ListenAddresses = func(cni.Attachment, uint8, uint16) (all []netip.Addr, _ error) {
		for i := range byte(9) {
			all = append(all, netip.AddrFrom4([4]byte{127, 0, 0, i + 1}))
		}
		return all, nil
	}
	const want = `"listensOn":["127.0.0.1","127.0.0.2","127.0.0.3","127.0.0.4"]`
	if _, body := getTrace(Handler(n), webToAPIQuery(81, 6)); !strings.Contains(body, want) {
		t.Errorf("closed port: got %s, want %s", body, want)
	}
	if _, body := getTrace(Handler(n), webToAPIQuery(80, 6)); strings.Contains(body, "listensOn") {
		t.Errorf("open port: got %s, want no listensOn", body)
	}
}
