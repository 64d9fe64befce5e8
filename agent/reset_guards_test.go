package agent

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/identity/announce"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/peermessage"
	"github.com/kithnet/kith/internal/task"
	overlaykube "github.com/kithnet/kith/overlay/kube"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/reset"
	resetcontroller "github.com/kithnet/kith/policy/reset/controller"
)

// startAgentWithResets starts the agent, and wires its resets without running them. It returns the server of the Nodes,
// which can fail on its own.
func (s *apiSimulation) startAgentWithResets() (nodeServer *modelAPIServer) {
	s.startAgent(5 * time.Second)
	s.policy.watches = s.monitor
	s.policy.wireResets()
	nodeServer = newPromptAPIServer(s.release)
	client := kubernetes.NewForConfigOrDie(&rest.Config{Host: "http://model.invalid", Transport: nodeServer, QPS: -1})
	nodes := overlaykube.New(client, "n1", s.policy.log)
	var running sync.WaitGroup
	s.Cleanup(running.Wait)
	running.Go(func() { _ = nodes.Run(s.monitor.WithContext(s.Context())) })
	time.Sleep(time.Second)
	return nodeServer
}

func clientKeys(count int) (keys []identity.PodKey) {
	for i := range count {
		keys = append(keys, identity.PodKey{Namespace: "shop", Name: fmt.Sprint("client", i)})
	}
	return keys
}

func TestResetWaitsForEachInputOfItsVerdict(t *testing.T) {
	const lag = 300 * time.Millisecond
	for input, change := range map[string]func(*apiSimulation){
		"pods": func(s *apiSimulation) { s.putClient(0, 1) },
		"namespaces": func(s *apiSimulation) {
			s.change(watch.Modified, "namespaces", `{metadata: {name: shop, labels: {a: b}}}`)
		},
		"networkpolicies":        func(s *apiSimulation) { s.allow("new", 0, 0) },
		"clusternetworkpolicies": func(s *apiSimulation) { s.deny("new", 0, 0) },
		"the write":              func(s *apiSimulation) { s.policy.enforcer.Update(func(*compile.Compiler) { time.Sleep(lag) }) },
	} {
		simulateAPI(t, input, func(s *apiSimulation) {
			s.watchLag = map[string]time.Duration{input: lag}
			s.startAgentWithResets()
			start := time.Now()
			change(s)
			if err := s.policy.denialWatcher.CatchUp(s.Context(), clientKeys(1)); err != nil || time.Since(start) < lag {
				s.Errorf("got %v after %v, want nil after at least %v", err, time.Since(start), lag)
			}
			time.Sleep(lag)
		})
	}
}

func TestResetOfManyPodsWaitsForTheWatchInsteadOfQueries(t *testing.T) {
	simulateAPI(t, "65 pods", func(s *apiSimulation) {
		s.startAgentWithResets()
		s.takeRequests()
		start := time.Now()
		if err := s.policy.denialWatcher.CatchUp(s.Context(), clientKeys(65)); err != nil {
			s.Fatal(err)
		}
		if got := s.policy.podsConfirmed(); got.Before(start) {
			s.Errorf("got pods that were confirmed %v before the call, want a later confirmation", start.Sub(got))
		}
		s.limitRequests(map[requestKind]int{smallQuery: 10})
	})
}

func TestResetIsNotConfirmedWithoutTheAPIServer(t *testing.T) {
	unavailable := outcome{status: http.StatusServiceUnavailable}
	for name, fail := range map[string]func(s *apiSimulation, nodeServer *modelAPIServer){
		"queries fail": func(s *apiSimulation, _ *modelAPIServer) { s.answer(only(unavailable, smallQuery)) },
		"stale Nodes": func(_ *apiSimulation, nodeServer *modelAPIServer) {
			nodeServer.answer(always(unavailable))
			time.Sleep(10 * time.Minute)
		},
	} {
		simulateAPI(t, name, func(s *apiSimulation) {
			fail(s, s.startAgentWithResets())
			ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
			defer cancel()
			if s.policy.denialWatcher.CatchUp(ctx, clientKeys(1)) == nil {
				s.Error("got a confirmation, want an error")
			}
		})
	}
}

func TestResetWaitsForDeferredLabels(t *testing.T) {
	for name, relabel := range map[string]func(*apiSimulation){
		"pod": func(s *apiSimulation) { s.putClient(0, 1) },
		"namespace": func(s *apiSimulation) {
			s.change(watch.Modified, "namespaces", `{metadata: {name: shop, labels: {a: b}}}`)
		},
	} {
		simulateAPI(t, name, func(s *apiSimulation) {
			s.change(watch.Modified, "networkpolicies", `{metadata: {namespace: shop, name: both}, spec: {podSelector: {},
				ingress: [{from: [{podSelector: {matchLabels: {role: "1"}}}, {namespaceSelector: {matchLabels: {a: b}}}]}]}}`)
			s.startAgentWithResets()
			s.answer(only(outcome{delayed: 5 * time.Second}, smallQuery))
			relabel(s)
			labelsWait, pod := s.policy.denialWatcher.Rules.HasPendingLabels, clientKeys(1)[0]
			if time.Sleep(time.Second); !labelsWait(pod) {
				s.Error("the labels do not wait while the API server has not answered")
			}
			if time.Sleep(time.Minute); labelsWait(pod) {
				s.Error("the labels still wait after the API server has answered")
			}
		})
	}
}

func TestResetWaitsForPodsThatTheRulesLack(t *testing.T) {
	ip := clientIP(simulatedClients)
	for name, withhold := range map[string]func(*apiSimulation){
		"late policies": func(s *apiSimulation) { s.answer(only(outcome{delayed: 5 * time.Second}, smallQuery)) },
		"missing Node": func(s *apiSimulation) {
			s.policy.input.Network(compile.Network{Node: "n1", Nodes: s.network.Nodes[:1]}, func(netip.Prefix) bool { return true })
		},
	} {
		simulateAPI(t, name, func(s *apiSimulation) {
			s.allow("server", 1, 0)
			s.startAgentWithResets()
			withhold(s)
			s.putClient(simulatedClients, 1)
			withheld := s.policy.denialWatcher.Rules.WithheldIPs
			if time.Sleep(time.Second); !slices.Contains(withheld(), ip) {
				s.Errorf("got the withheld IPs %v, want the new pod's %s", withheld(), ip)
			}
			s.policy.input.Network(s.network, func(netip.Prefix) bool { return true })
			if time.Sleep(time.Minute); len(withheld()) > 0 {
				s.Errorf("got the withheld IPs %v after the wait, want none", withheld())
			}
		})
	}
}

func TestResetAfterOffDisablesEachSourceOfResets(t *testing.T) {
	for name, isActive := range map[string]func(*testing.T, *agent) bool{
		"denials": func(_ *testing.T, a *agent) bool {
			a.policy.denialWatcher = resetcontroller.NewWatcher(resetcontroller.WatcherOptions{})
			before := fmt.Sprint(a.policy.denialWatcher)
			a.policy.onCommitted(compile.Revocations{RulesChanged: true})
			return fmt.Sprint(a.policy.denialWatcher) != before
		},
		"notices": func(t *testing.T, a *agent) bool {
			handled := make(chan struct{}, 1)
			a.policy.attachments = func() []cni.Attachment { handled <- struct{}{}; return nil }
			a.policy.wireResets()
			go a.policy.resets.Run(t.Context())
			a.policy.onPeerMessage(announce.Node{Name: "n2"}, peermessage.ResetNotice.Encode(nil))
			synctest.Wait()
			return len(handled) > 0
		},
		"DEL": func(_ *testing.T, a *agent) bool {
			_, resets := a.policy.limiterTable().(resettingTable)
			return resets
		},
		"order of DEL": func(t *testing.T, a *agent) bool {
			a.startEnforcer(t, &fakeTable{})
			a.policy.enforcer.MarkSynced()
			kithtest.Eventually(t, "the watches have synced", a.policy.enforcer.HasSynced)
			return a.cniDeps().EndsConnectionsFirst()
		},
	} {
		t.Run(name, func(t *testing.T) {
			for delay, want := range map[time.Duration]bool{0: false, time.Minute: true} {
				synctest.Test(t, func(t *testing.T) {
					a := newTestAgent()
					a.cfg.Connections.ResetAfter = delay
					if got := isActive(t, a); got != want {
						t.Errorf("resetAfter=%v: got active=%t, want %t", delay, got, want)
					}
				})
			}
		})
	}
}

// Before the watches have synced, only the deletion of the veth keeps a pod from creating new conntrack entries.
func TestDelDeletesTheVethFirstUntilTheWatchesHaveSynced(t *testing.T) {
	a := newTestAgent()
	a.startEnforcer(t, &fakeTable{})
	endsFirst := a.cniDeps().EndsConnectionsFirst
	if endsFirst() {
		t.Error("DEL ends connections first before the watches have synced")
	}
	a.policy.enforcer.MarkSynced()
	kithtest.Eventually(t, "the watches have synced", a.policy.enforcer.HasSynced)
	if !endsFirst() {
		t.Error("DEL deletes the veth first after the watches have synced")
	}
}

func TestDelCollectsALimitedNumberOfPeers(t *testing.T) {
	pod, peer := netip.AddrPortFrom(serverIP(0), 80), netip.AddrPortFrom(clientIP(0), 40000)
	entry := conntrack.Connection{Client: peer, TranslatedClient: peer, Dialed: pod, Server: pod, Class: conntrack.TimeoutClass{Protocol: 6, State: 3}}
	var peers []reset.End
	for range resetcontroller.MaxEnds + 10 {
		peers = appendPeers(peers, entry, []netip.Addr{pod.Addr()})
	}
	if got, want := len(peers), resetcontroller.MaxEnds+1; got != want {
		t.Errorf("got %d ends, want %d", got, want)
	}
	if slices.Contains(peers, reset.ServerEnd(entry)) {
		t.Error("got the deleted pod's own end, want only its peer's")
	}
}

func TestTasksKeepRunningForQueuedResets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := newTestAgent()
		a.policy.enforcer = enforce.New(a.log, &fakeTable{}, enforce.Options{})
		a.policy.resets = resetcontroller.NewSender(resetcontroller.SenderOptions{Log: a.log, Attachments: func() []cni.Attachment { return nil }})
		a.policy.resets.Reset(reset.PodDeleted, []reset.End{{}})
		ctx, stop := context.WithCancel(t.Context())
		stop()
		err := a.runTasks(ctx, map[string]task.Func{"mesh": func(ctx context.Context) error {
			if synctest.Wait(); ctx.Err() != nil {
				t.Error("the task is canceled while a reset is queued")
			}
			<-ctx.Done()
			return nil
		}})
		if err != nil {
			t.Error(err)
		}
	})
}
