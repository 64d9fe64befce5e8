package controller

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/path"
	"github.com/kithnet/kith/policy/egress"
)

// fakeNode is the node "self" in a cluster with the gateways a and b. It plays the mesh engine and the enforcer.
type fakeNode struct {
	mu         sync.Mutex
	nodes      []overlay.Node
	objects    []egress.EgressGateway
	synced     bool
	dead       map[netip.Addr]bool
	routes     map[string][]netip.Prefix
	rules      egress.Rules
	version    uint64
	interfaces []netip.Addr
	pings      int
	probes     []path.Path
	controller *Controller

	answers     map[string]egress.Failures // of the gateways whose agents answer a query
	selected    map[netip.Addr][]int
	connections []egress.Connection
	deleteErr   error
}

func (n *fakeNode) deleteConnections(match func(egress.Connection) bool) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	kept := slices.DeleteFunc(slices.Clone(n.connections), match)
	if len(kept) < len(n.connections) && n.deleteErr != nil {
		return n.deleteErr
	}
	n.connections = kept
	return nil
}

func (n *fakeNode) queryFailures(gateway string) {
	n.mu.Lock()
	failures, responses := n.answers[gateway]
	n.mu.Unlock()
	if responses {
		n.controller.ReceiveFailures(gateway, failures)
	}
}

func newFakeNode() *fakeNode {
	o := egress.Parse(egress.Spec{
		Subject: egress.Subject{Namespaces: &metav1.LabelSelector{}}, Destinations: []string{"198.51.100.0/24"},
		Nodes: []string{"a", "b"}, Addresses: []string{"192.0.2.1", "192.0.2.2"},
	})
	o.Name = "partner"
	n := &fakeNode{objects: egress.Resolve([]egress.EgressGateway{o}), synced: true, dead: map[netip.Addr]bool{}}
	for i, name := range []string{"self", "a", "b"} {
		n.nodes = append(n.nodes, overlay.Node{Name: name, PodCIDRs: kithtest.Prefixes(fmt.Sprintf("10.244.%d.0/24", i)), EgressAddresses: fmt.Sprint("192.0.2.", i)})
	}
	return n
}

func locked[T any](n *fakeNode, read func() T) T {
	n.mu.Lock()
	defer n.mu.Unlock()
	return read()
}

// start runs an agent until the test ends. It must be called in a synctest bubble.
func (n *fakeNode) start(t *testing.T) {
	var reconcile task.Signal
	nodes := func() []overlay.Node { return locked(n, func() []overlay.Node { return slices.Clone(n.nodes) }) }
	c := New(Options{
		Log: slog.New(slog.DiscardHandler), Node: "self", Nodes: nodes, RequestReconcile: reconcile.Notify,
		ListEgressGateways: func() ([]egress.EgressGateway, bool) { n.mu.Lock(); defer n.mu.Unlock(); return n.objects, n.synced },
		ClusterRanges:      func() []netip.Prefix { return nil },
		Probes:             func() []path.Path { return locked(n, func() []path.Path { return n.probes }) },
		InterfaceIPs:       func() ([]netip.Addr, error) { n.mu.Lock(); defer n.mu.Unlock(); return n.interfaces, nil },
		Connect:            func(context.Context, netip.Addr, netip.AddrPort) error { return errors.New("timeout") },
		Ping: func(_ context.Context, to netip.Addr) error {
			if locked(n, func() bool { n.pings++; return n.dead[to] }) {
				return errors.New("timeout")
			}
			return nil
		},
		CommittedState: func(context.Context, uint64) (egress.State, uint64, bool) {
			n.mu.Lock()
			defer n.mu.Unlock()
			return egress.State{Rules: n.rules, SelectedPods: n.selected}, n.version, n.synced
		},
		DeleteConnections: n.deleteConnections, QueryFailures: n.queryFailures,
	})
	n.controller = c
	tasks := c.Tasks()
	tasks["reconcile"] = func(ctx context.Context) error {
		for changed := reconcile.Subscribe(); ; {
			routes := c.Routes(nodes(), locked(n, func() map[string][]netip.Prefix { return n.routes }))
			rules := c.Rules(nodes())
			locked(n, func() int { n.routes, n.rules = routes, rules; n.version++; return 0 })
			c.RoutesInstalled()
			select {
			case <-ctx.Done():
				return nil
			case <-changed:
			}
		}
	}
	for _, run := range tasks {
		go func() { _ = run(t.Context()) }()
	}
}

// change edits the cluster, waits, and returns the gateways that have routes.
func (n *fakeNode) change(edit func(), wait time.Duration) string {
	locked(n, func() int { edit(); return 0 })
	n.controller.ObjectsChanged()
	time.Sleep(wait)
	synctest.Wait()
	return locked(n, func() string { return fmt.Sprint(slices.Sorted(maps.Keys(n.routes))) })
}

func TestNodeFailsOverWithinFiveSecondsAndStays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, a, b := newFakeNode(), netip.MustParseAddr("10.244.1.1"), netip.MustParseAddr("10.244.2.1")
		n.start(t)
		got := []string{
			n.change(func() {}, time.Minute), n.change(func() { n.dead[a] = true }, 5*time.Second),
			n.change(func() { n.dead[a] = false }, time.Minute), n.change(func() { n.dead[a], n.dead[b] = true, true }, time.Minute),
		}
		if want := []string{"[a]", "[b]", "[b]", "[b]"}; !slices.Equal(got, want) {
			t.Errorf("got the gateways %q, want %q", got, want)
		}
		if s, problems := n.controller.Status()[0], n.controller.Problems(); s.Available || s.Switches != 1 || len(problems) != 1 {
			t.Errorf("with both gateways dead: got %+v and %v, want one switch and one problem", s, problems)
		}
	})
}

func TestGatewayIsUnavailableWhileItsAgentIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newFakeNode()
		n.nodes[2].EgressAddresses = "" // b cannot take over
		n.start(t)
		silent := []path.Path{{Node: "a", UnresponsiveSince: time.Now()}}
		for _, step := range []struct {
			agent  string
			probes []path.Path
			want   bool
		}{{"restarting", silent, true}, {"down", silent, false}, {"back", nil, true}} {
			gateways := n.change(func() { n.probes = step.probes }, 40*time.Second)
			if got := n.controller.Status()[0].Available; got != step.want || gateways != "[a]" {
				t.Errorf("the agent is %s: got available %t through %s, want %t through a", step.agent, got, gateways, step.want)
			}
		}
	})
}

func TestStandbyWithoutItsAddressIsReported(t *testing.T) {
	for name, tt := range map[string]struct {
		addresses, onGateway, onStandby string
		want                            int
	}{
		"a missing fixed IP": {"192.0.2.1 192.0.2.9", "192.0.2.1", "192.0.2.8", 1},
		"fixed IPs":          {"192.0.2.1 192.0.2.9", "192.0.2.1", "192.0.2.9", 0},
		"a spare IP":         {"192.0.2.1 192.0.2.8 192.0.2.9", "192.0.2.1", "192.0.2.9", 0},
		"a floating IP":      {"192.0.2.1", "192.0.2.1", "192.0.2.8", 0},
		"two floating IPs":   {"192.0.2.1 192.0.2.9", "192.0.2.1,192.0.2.9", "192.0.2.8", 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			n := newFakeNode()
			n.objects[0].Nodes, n.objects[0].Addresses = []string{"a", "self"}, kithtest.Addrs(strings.Fields(tt.addresses)...)
			n.nodes[1].EgressAddresses, n.interfaces = tt.onGateway, kithtest.Addrs(tt.onStandby)
			n.start(t)
			n.change(func() {}, settlingTime/2)
			if got := n.controller.Problems(); len(got) > 0 {
				t.Errorf("%s: got %v for a new object, want no problem", name, got)
			}
			n.change(func() {}, settlingTime)
			got := n.controller.Problems()
			if len(got) != tt.want || tt.want > 0 && (got[0].Severity != agentapi.SeverityWarning || !strings.Contains(got[0].Detail, "[192.0.2.9]")) {
				t.Errorf("%s: got %v, want %d warnings about 192.0.2.9", name, got, tt.want)
			}
		})
	}
}

func TestStandbyWithFailingProbesIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newFakeNode()
		n.objects[0].Nodes, n.interfaces = []string{"a", "self"}, kithtest.Addrs("192.0.2.2")
		n.objects[0].ProbeTargets = []netip.AddrPort{netip.MustParseAddrPort("198.51.100.7:443")}
		n.start(t)
		n.change(func() {}, time.Minute)
		if got := n.controller.Problems(); len(got) != 1 || !strings.Contains(got[0].Detail, "standby gateway self reaches no probe target") {
			t.Errorf("got %v, want one warning about the probes", got)
		}
	})
}

func TestPreferredGatewayWinsAlthoughItAdvertisesLater(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newFakeNode()
		n.nodes[1].EgressAddresses = ""
		n.start(t)
		got := []string{n.change(func() {}, 2*time.Second), n.change(func() { n.nodes[1].EgressAddresses = "192.0.2.1" }, time.Second)}
		if want := []string{"[b]", "[a]"}; !slices.Equal(got, want) {
			t.Errorf("got the gateways %q, want %q", got, want)
		}
	})
}

func TestRestartKeepsTheRoutesInTheKernel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newFakeNode()
		objects := n.objects
		n.objects, n.synced = nil, false
		n.routes = map[string][]netip.Prefix{"b": kithtest.Prefixes("198.51.100.0/24")}
		n.start(t)
		got := []string{n.change(func() {}, time.Minute), n.change(func() { n.objects, n.synced = objects, true }, time.Minute)}
		if want := []string{"[b]", "[b]"}; !slices.Equal(got, want) {
			t.Errorf("before and after the objects are listed: got the gateways %q, want %q", got, want)
		}
	})
}

func TestNothingRemainsAfterTheLastObject(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newFakeNode()
		n.start(t)
		n.change(func() {}, time.Minute)
		n.change(func() { n.objects = nil }, 2*time.Second)
		gateways := n.change(func() { n.pings = 0 }, time.Minute)
		report, known := n.controller.Report()
		if gateways != "[]" || n.pings > 0 || n.rules.InternalCIDRs != nil || report != "" || !known {
			t.Errorf("got the gateways %s, %d pings, the rules %+v and the report %q, want none", gateways, n.pings, n.rules, report)
		}
	})
}
