package agent

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"sync"
	"testing"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/engine"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/egress"
	egresscontroller "github.com/kithnet/kith/policy/egress/controller"
	egresskube "github.com/kithnet/kith/policy/egress/kube"
	"github.com/kithnet/kith/policy/enforce"
	policykube "github.com/kithnet/kith/policy/kube"
	firewallcontroller "github.com/kithnet/kith/policy/nodefirewall/controller"
	resetcontroller "github.com/kithnet/kith/policy/reset/controller"
	"github.com/kithnet/kith/policy/ruleset"
)

// fakeTable is an nftables table that discards all transactions, or fails them with applyErr.
type fakeTable struct {
	mu       sync.Mutex
	applyErr error
}

func (f *fakeTable) Read(context.Context) (ruleset.Ruleset, error) { return ruleset.Ruleset{}, nil }
func (f *fakeTable) Watch(context.Context) <-chan struct{}         { return nil }

func (f *fakeTable) Apply(context.Context, ruleset.Transaction) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.applyErr
}

func (f *fakeTable) setApplyError(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.applyErr = err
}

// newTestAgent returns an agent for node n1 whose components are empty. Each test fills in the parts that it uses.
func newTestAgent() *agent {
	env := &environment{log: slog.New(slog.DiscardHandler), cfg: config.Default(), node: "n1"}
	a := &agent{
		environment: env,
		mesh:        &meshComponent{environment: env, localNode: &engine.LocalNode{Interfaces: noInterfaces{}}},
		policy:      &policyComponent{environment: env, denialWatcher: resetcontroller.NewWatcher(resetcontroller.WatcherOptions{})},
		pods:        &podComponent{environment: env},
		egress:      &egressComponent{environment: env},
	}
	a.egress.watch = egresskube.NewWatch(nil, nil, nil) // is not run
	a.egress.controller = egresscontroller.New(egresscontroller.Options{
		ListEgressGateways: func() ([]egress.EgressGateway, bool) { return nil, true },
	})
	a.nodeFirewall = &nodeFirewallComponent{controller: &firewallcontroller.Controller{Options: firewallcontroller.Options{
		ForbiddenError: func() error { return errors.New("the test agent may not list NodeFirewalls") },
	}}}
	a.policy.egress = a.egress.controller
	a.policy.propagateNodes = a.propagateNodes
	a.policy.apiServerWatch = policykube.NewAPIServerWatch(nil, nil, nil)
	return a
}

// startEnforcer gives the agent an enforcer that runs until the test ends.
func (a *agent) startEnforcer(t *testing.T, table *fakeTable) {
	t.Helper()
	a.policy.enforcer = enforce.New(slog.New(slog.DiscardHandler), table, enforce.Options{AfterWrite: a.policy.onRulesWritten})
	a.policy.input = enforce.NewInput(slog.New(slog.DiscardHandler), a.policy.enforcer, enforce.Sources{}, func() int { return 1 })
	a.pods.enforcer = a.policy.enforcer
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- a.policy.enforcer.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("run: %v", err)
		}
	})
}

// withCompiler calls inspect with the enforcer's compiler, after all updates queued so far.
func (a *agent) withCompiler(inspect func(*compile.Compiler)) {
	done := make(chan struct{})
	a.policy.enforcer.Update(func(c *compile.Compiler) { inspect(c); close(done) })
	<-done
}

var testAttachment = cni.Attachment{
	Key: cni.Key{ContainerID: "c1", IfName: "eth0"}, Pod: cni.Pod{Namespace: "shop", Name: "api", UID: "u1"},
	HostInterface: "kith-0123456789", PodMAC: cni.MAC{2, 0, 0, 0, 0, 1}, Addresses: []netip.Addr{netip.MustParseAddr("10.244.1.5")},
}

// putIsolatedPod adds a local pod with an attachment, and a policy that isolates it.
func putIsolatedPod(c *compile.Compiler) {
	c.SetNetwork(compile.Network{Node: "n1", Nodes: []policy.Node{{Name: "n1", PodCIDRs: kithtest.Prefixes("10.244.1.0/24")}}})
	c.PutNamespace(identity.Namespace{Name: "shop"})
	c.PutPolicy(policy.Policy{Namespace: "shop", Name: "deny-all", Subject: labels.Everything(), Ingress: &policy.Rules{}})
	c.PutPod(identity.Pod{Namespace: "shop", Name: "api", UID: "u1"})
	c.PutAttachment(enforce.ConvertAttachment(testAttachment))
}

// noInterfaces is a node without addresses.
type noInterfaces struct{ engine.Interfaces }

func (noInterfaces) Addresses() ([]overlay.InterfaceAddr, error) { return nil, nil }
