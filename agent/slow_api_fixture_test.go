package agent

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/server"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/sim"
)

// The pods client0 to client2 run on the node n2. The pods server0, server1 and so on run on the simulated node n1.
const simulatedClients, checkedServers = 3, 3

// apiSimulation runs the agent's watches, label barrier, gate and enforcer against a modelAPIServer. It fails the test
// if a committed ruleset allows a flow that the API has not allowed since the node was last known to be current.
type apiSimulation struct {
	*testing.T
	*modelAPIServer
	network   compile.Network
	reference simCluster
	policy    *policyComponent
	monitor   *apiwatch.Monitor
	gate      cni.Gate

	verdictsMu sync.Mutex
	apiStates  [][]string // the allowed flows of each state of the API
	committed  []string   // the flows that the last ruleset allows
	// exact requires each ruleset to allow exactly the flows of one state, and never to return to an earlier state.
	exact bool
}

// simulatedReleases returns a version of Kubernetes on which the agent defers the deletion of policies, and one on
// which it does not.
func simulatedReleases() []string { return []string{"v1.34.0", "v1.36.0"} }

func always(o outcome) func(requestKind) outcome { return func(requestKind) outcome { return o } }

// only gives the listed kinds of requests an outcome, and answers the others at once.
func only(o outcome, kinds ...requestKind) func(requestKind) outcome {
	return func(k requestKind) outcome {
		if slices.Contains(kinds, k) {
			return o
		}
		return outcome{}
	}
}

// simulateAPI runs test on a virtual clock. The API has two servers, the clients, and no policies. All pods have the
// label role=0. The test starts the agent.
func simulateAPI(t *testing.T, name string, test func(*apiSimulation)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s := &apiSimulation{T: t, reference: simCluster{T: t}}
			s.modelAPIServer = &modelAPIServer{release: "v1.36.0", decide: always(outcome{}), requests: map[requestKind]int{}}
			s.network = compile.Network{Node: "n1", Nodes: []policy.Node{
				{Name: "n1", PodCIDRs: kithtest.Prefixes("10.244.1.0/24")}, {Name: "n2", PodCIDRs: kithtest.Prefixes("10.244.2.0/24")},
			}}
			s.change(watch.Modified, "namespaces", `{metadata: {name: shop}}`)
			for i := range simulatedClients {
				s.putClient(i, 0)
			}
			s.putServer(0, 0)
			s.putServer(1, 0)
			test(s)
		})
	})
}

type silentAnnouncer struct{}

func (silentAnnouncer) Announce(identity.PodRef, []netip.Addr) error { return nil }
func (silentAnnouncer) Withdraw([]netip.Addr) error                  { return nil }

// startAgent starts an agent that finds the two servers attached, and waits until it enforces the API's state.
func (s *apiSimulation) startAgent(within time.Duration) {
	s.Helper()
	s.apiStates = s.apiStates[len(s.apiStates)-1:]
	pc, nodes := newTestAgent().policy, func() int { return 50 }
	pc.cfg.StateDir, pc.cfg.Flows.History = s.TempDir(), false
	config := &rest.Config{Host: "http://model.invalid", Transport: s.modelAPIServer, QPS: -1}
	err := pc.prepareWatches(apiClients{
		typed: kubernetes.NewForConfigOrDie(config), metadata: metadata.NewForConfigOrDie(config), dynamic: dynamic.NewForConfigOrDie(config),
	})
	if err != nil {
		s.Fatal(err)
	}
	var compiler *compile.Compiler // used only on the enforcer's goroutine
	pc.enforcer = enforce.New(pc.log, &fakeTable{}, enforce.Options{OnApply: func(time.Duration, error) { s.checkCommit(compiler.Ruleset()) }})
	pc.enforcer.Update(func(c *compile.Compiler) {
		compiler = c
		c.PutAttachment(enforce.ConvertAttachment(serverAttachment(0)))
		c.PutAttachment(enforce.ConvertAttachment(serverAttachment(1)))
	})
	sources := enforce.Sources{Policies: pc.policyWatch, ClusterPolicies: pc.clusterPolicyWatch, Namespaces: pc.identityWatch}
	pc.input = enforce.NewInput(pc.log, pc.enforcer, sources, nodes)
	pc.input.Network(s.network, func(netip.Prefix) bool { return true })
	s.policy, s.monitor = pc, &apiwatch.Monitor{Log: pc.log, NodeCount: nodes}
	s.gate = enforce.NewGate(pc.input, silentAnnouncer{}, enforce.SourceFunc(pc.identityWatch.CatchUpPod))
	complete := func(ctx context.Context) error {
		cache.WaitForCacheSync(ctx.Done(), pc.identityWatch.HasSynced, pc.policyWatch.HasSynced, pc.clusterPolicyWatch.HasSynced)
		return pc.input.CompleteStartup(ctx)
	}
	var running sync.WaitGroup
	s.Cleanup(running.Wait)
	for _, run := range []task.Func{pc.enforcer.Run, pc.input.Run, pc.identityWatch.Run, pc.policyWatch.Run, pc.clusterPolicyWatch.Run, complete} {
		running.Go(func() {
			if err := run(s.monitor.WithContext(s.Context())); err != nil {
				s.Error(err)
			}
		})
	}
	s.awaitCurrent(within)
}

func clientIP(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 244, 2, byte(10 + i)}) }
func serverIP(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 244, 1, byte(10 + i)}) }

func serverAttachment(i int) cni.Attachment {
	name := fmt.Sprint("server", i)
	return cni.Attachment{
		Pod: cni.Pod{Namespace: "shop", Name: name, UID: name}, HostInterface: fmt.Sprintf("kith-%010d", i),
		PodMAC: cni.MAC{2, 0, 0, 0, 0, byte(i)}, Addresses: []netip.Addr{serverIP(i)},
	}
}

const simulatedPod = `{metadata: {namespace: shop, name: %s%d, labels: {role: "%d"}}, spec: {nodeName: %s}, status: {podIPs: [{ip: %s}]}}`

func (s *apiSimulation) putClient(i, role int) {
	s.change(watch.Modified, "pods", fmt.Sprintf(simulatedPod, "client", i, role, "n2", clientIP(i)))
}

func (s *apiSimulation) putServer(i, role int) {
	s.change(watch.Modified, "pods", fmt.Sprintf(simulatedPod, "server", i, role, "n1", serverIP(i)))
}

// relabel changes the role of a client or, for an index beyond the clients, of a server.
func (s *apiSimulation) relabel(pod, role int) {
	if pod < simulatedClients {
		s.putClient(pod, role)
	} else {
		s.putServer(pod-simulatedClients, role)
	}
}

// allow writes a NetworkPolicy under which the pods of one role admit only those of another.
func (s *apiSimulation) allow(name string, from, to int) {
	s.change(watch.Modified, "networkpolicies", fmt.Sprintf(`{metadata: {namespace: shop, name: %q},
		spec: {podSelector: {matchLabels: {role: "%d"}}, ingress: [{from: [{podSelector: {matchLabels: {role: "%d"}}}]}]}}`, name, to, from))
}

// deny writes a ClusterNetworkPolicy under which the pods of one role refuse those of another.
func (s *apiSimulation) deny(name string, from, to int) {
	pods := func(role int) string {
		return fmt.Sprintf(`{pods: {namespaceSelector: {}, podSelector: {matchLabels: {role: "%d"}}}}`, role)
	}
	s.change(watch.Modified, "clusternetworkpolicies", fmt.Sprintf(
		`{metadata: {name: %q}, spec: {tier: Admin, priority: 1, subject: %s, ingress: [{action: Deny, from: [%s]}]}}`, name, pods(to), pods(from)))
}

func (s *apiSimulation) deletePolicy(name string) {
	s.change(watch.Deleted, "networkpolicies", fmt.Sprintf(`{metadata: {namespace: shop, name: %q}}`, name))
}

// change writes an object, and records the flows that the reference evaluator allows afterward.
func (s *apiSimulation) change(kind watch.EventType, resource, manifest string) {
	o := &unstructured.Unstructured{}
	if err := yaml.Unmarshal([]byte(manifest), &o.Object); err != nil {
		s.Fatal(err)
	}
	s.verdictsMu.Lock()
	defer s.verdictsMu.Unlock()
	s.write(kind, resource, o)
	s.Log(time.Now().Format(time.TimeOnly), kind, strings.Join(strings.Fields(manifest), " "))
	c := &s.reference.cluster
	c.Nodes = s.network.Nodes
	c.Namespaces = slices.DeleteFunc(c.Namespaces, func(n identity.Namespace) bool { return n.Name == o.GetName() })
	c.Pods = slices.DeleteFunc(c.Pods, func(p identity.Pod) bool { return p.Name == o.GetName() })
	c.Policies = slices.DeleteFunc(c.Policies, func(p policy.Policy) bool { return p.Namespace == o.GetNamespace() && p.Name == o.GetName() })
	if kind != watch.Deleted {
		text, _ := json.Marshal(o)
		s.reference.addManifest(text)
	}
	s.apiStates = append(s.apiStates, allowedFlows(func(f policy.Flow) bool {
		exists := slices.ContainsFunc(c.Pods, func(p identity.Pod) bool { return slices.Contains(p.Addresses, f.Destination) })
		return exists && policy.Decide(*c, f).Allowed
	}))
}

func allowedFlows(allows func(policy.Flow) bool) (names []string) {
	for from := range simulatedClients {
		for to := range checkedServers {
			if allows(policy.Flow{Source: clientIP(from), Destination: serverIP(to), Protocol: identity.TCP, Port: 80}) {
				names = append(names, fmt.Sprintf("client%d>server%d", from, to))
			}
		}
	}
	return names
}

func (s *apiSimulation) checkCommit(rules ruleset.Ruleset) {
	var attached []compile.Attachment
	for i := range checkedServers {
		attached = append(attached, enforce.ConvertAttachment(serverAttachment(i)))
	}
	paths := sim.ForNode(s.network, attached, compiletest.MemoryTable(rules))
	s.verdictsMu.Lock()
	defer s.verdictsMu.Unlock()
	s.committed = allowedFlows(func(f policy.Flow) bool {
		passes, _, err := paths.IsDelivered(f)
		if err != nil {
			s.Error(err)
		}
		return passes
	})
	s.Log(time.Now().Format(time.TimeOnly), "committed", s.committed)
	for _, flow := range s.committed {
		if !slices.ContainsFunc(s.apiStates, func(state []string) bool { return slices.Contains(state, flow) }) {
			s.Errorf("a ruleset allows %s, which no state of the API allowed", flow)
		}
	}
	if !s.exact {
		return
	}
	if i := slices.IndexFunc(s.apiStates, func(state []string) bool { return slices.Equal(state, s.committed) }); i >= 0 {
		s.apiStates = s.apiStates[i:]
	} else {
		s.Errorf("a ruleset allows %v, want one of the states %v", s.committed, slices.CompactFunc(slices.Clone(s.apiStates), slices.Equal))
	}
}

// requireExactStates sets exact until the next call of awaitCurrent.
func (s *apiSimulation) requireExactStates() {
	s.verdictsMu.Lock()
	defer s.verdictsMu.Unlock()
	s.exact = true
}

// awaitCurrent waits until the agent would tell kith status that it has applied the API's state, and checks that claim.
func (s *apiSimulation) awaitCurrent(within time.Duration) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), within)
	defer cancel()
	synctest.Wait()
	for i, input := range s.monitor.States() {
		var want apiwatch.Digest
		s.do(func() {
			for _, o := range s.objects(input.Name) {
				want.Put(o)
			}
		})
		for s.monitor.States()[i].Digest != want.String() {
			time.Sleep(250 * time.Millisecond)
			if ctx.Err() != nil {
				s.Fatalf("the agent lacks the current %s after %v", input.Name, within)
			}
		}
	}
	if s.policy.awaitApplied(ctx) != nil {
		s.Fatalf("the agent has not applied its objects after %v", within)
	}
	s.verdictsMu.Lock()
	defer s.verdictsMu.Unlock()
	s.apiStates, s.exact = s.apiStates[len(s.apiStates)-1:], false
	if !slices.Equal(s.committed, s.apiStates[0]) {
		s.Fatalf("the agent claims to be current: got the flows %v, want %v", s.committed, s.apiStates[0])
	}
}

// startServer calls ADD as the kubelet does, until it succeeds.
func (s *apiSimulation) startServer(i, maxAttempts int) {
	var err error
	for range maxAttempts {
		ctx, cancel := context.WithTimeout(s.Context(), server.DefaultTimeout)
		err = s.gate.Prepare(ctx, serverAttachment(i).Pod)(serverAttachment(i))
		cancel()
		if err == nil {
			return
		}
		time.Sleep(10 * time.Second)
	}
	s.Errorf("server%d has not started after %d attempts: %v", i, maxAttempts, err)
}

// limitRequests checks the number of requests of some kinds since the last call of takeRequests.
func (s *apiSimulation) limitRequests(limits map[requestKind]int) {
	s.Helper()
	got := s.takeRequests()
	for kind, limit := range limits {
		if got[kind] > limit {
			s.Errorf("got %d requests of the kind %q, want at most %d", got[kind], kind, limit)
		}
	}
}
