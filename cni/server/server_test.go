package server

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/containernetworking/cni/pkg/types"

	"github.com/kithnet/kith/cni"
)

func TestSocketIsRootOnlyAndReplacedOnlyIfStale(t *testing.T) {
	path := filepath.Join(t.TempDir(), "run", "agent.sock")
	l, err := Listen(path)
	if err != nil {
		t.Fatal(err)
	}
	for what, want := range map[string]os.FileMode{filepath.Dir(path): 0o700, path: 0o600} {
		if info, err := os.Stat(what); err != nil || info.Mode().Perm() != want {
			t.Errorf("%s: got mode %v and error %v, want %v", what, info.Mode(), err, want)
		}
	}
	if _, err := Listen(path); err == nil || !strings.Contains(err.Error(), "another agent") {
		t.Errorf("second Listen: got %v, want an error about another agent", err)
	}
	// Simulate a killed agent, which leaves its socket file behind.
	l.(interface{ SetUnlinkOnClose(bool) }).SetUnlinkOnClose(false)
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	l, err = Listen(path)
	if err != nil {
		t.Fatalf("after a killed agent: %v", err)
	}
	_ = l.Close()
}

func TestDelAndGCRemoveAddedAttachment(t *testing.T) {
	n := newFakeNode()
	s := n.newServer(0)
	done := make(chan string, 10)
	socket := startServer(t, New(Options{Deps: s.Deps, Pending: s.Pending, Log: s.Log, OnOperation: func(c cni.Command, elapsed time.Duration, err error) {
		done <- fmt.Sprintf("%s %t %v", c, elapsed > 0, err)
	}}))
	reply, err := post(t.Context(), socket, "/cni/add", newCall(cni.CommandAdd, "a"))
	if got := <-done; got != "ADD true <nil>" {
		t.Errorf("Done was called with %s, want a successful ADD", got)
	}
	if err != nil || !strings.Contains(string(reply), `"sandbox":"/run/netns/a"`) {
		t.Errorf("ADD: got reply %s and error %v, want a result with the sandbox", reply, err)
	}
	for _, command := range []cni.Command{cni.CommandDel, cni.CommandDel, cni.CommandGC} {
		reply, err := post(t.Context(), socket, "/cni/"+strings.ToLower(string(command)), newCall(command, "a"))
		if err != nil || n.leftoverCount() != 0 {
			t.Errorf("%s: got reply %s, error %v and %d leftovers, want success and none", command, reply, err, n.leftoverCount())
		}
	}
	if _, err := post(t.Context(), socket, "/cni/add", newCall(cni.CommandAdd, "a")); err != nil {
		t.Fatal(err)
	}
	if _, err := post(t.Context(), socket, "/cni/gc", newCall(cni.CommandGC, "")); err != nil || n.leftoverCount() != 0 {
		t.Errorf("GC: got error %v and %d leftovers, want none", err, n.leftoverCount())
	}
}

func TestAddCallbackReceivesAgentAndPluginErrors(t *testing.T) {
	s, results := newFakeNode().newServer(0), make(chan string, 10)
	s.Deps.CheckReady = func(context.Context) error {
		if len(s.Deps.Records.List()) > 0 {
			return errors.New("broken")
		}
		return nil
	}
	socket := startServer(t, New(Options{Deps: s.Deps, Pending: s.Pending, Log: s.Log, OnAdd: func(p cni.Pod) func(error) {
		return func(err error) { results <- fmt.Sprint(p.Name, ": ", err) }
	}}))
	undo := newCall(cni.CommandDel, "a")
	undo.AddError = "portmap is missing"
	for _, step := range []struct {
		call cni.Call
		want string
	}{{newCall(cni.CommandAdd, "a"), "a: <nil>"}, {newCall(cni.CommandAdd, "b"), "broken"}, {undo, "a: portmap is missing"}} {
		_, err := post(t.Context(), socket, "/cni/"+strings.ToLower(string(step.call.Command)), step.call)
		if len(results) != 1 {
			t.Fatalf("%s (%v): got %d results, want 1", step.call.Command, err, len(results))
		}
		if got := <-results; !strings.Contains(got, step.want) {
			t.Errorf("%s: got %q, want %q", step.call.Command, got, step.want)
		}
	}
}

func TestOnlyAddWaitsForTheAgentToStart(t *testing.T) {
	s, started, adding := newFakeNode().newServer(0), make(chan struct{}), make(chan struct{})
	s.Deps.CheckReady = func(context.Context) error {
		select {
		case <-started:
			return nil
		default:
			return cni.ErrUnavailable
		}
	}
	socket := startServer(t, New(Options{Deps: s.Deps, Pending: s.Pending, Log: s.Log, Started: started, OnAdd: func(cni.Pod) func(error) {
		close(adding)
		return func(error) {}
	}}))
	added := make(chan error, 1)
	go func() { _, err := post(t.Context(), socket, "/cni/add", newCall(cni.CommandAdd, "a")); added <- err }()
	<-adding
	if _, err := post(t.Context(), socket, "/cni/del", newCall(cni.CommandDel, "b")); err != nil {
		t.Errorf("DEL during startup: got %v, want success", err)
	}
	if _, err := post(t.Context(), socket, "/cni/status", newCall(cni.CommandStatus, "")); err == nil {
		t.Error("STATUS during startup: got success, want an error")
	}
	close(started)
	if err := <-added; err != nil {
		t.Errorf("ADD during startup: got %v, want success once the agent is ready", err)
	}
}

func TestFailedRequestsReturnCNIErrorCodes(t *testing.T) {
	n := newFakeNode()
	n.readyErr = errors.New("not yet")
	socket := startServer(t, n.newServer(0))
	huge := newCall(cni.CommandAdd, "a")
	huge.Args += ";X=" + strings.Repeat("x", maxBodyBytes)
	tests := map[string]struct {
		path     string
		body     any
		wantCode uint
	}{
		"not ready":                 {"/cni/status", newCall(cni.CommandStatus, ""), types.ErrPluginNotAvailable},
		"ADD too early":             {"/cni/add", newCall(cni.CommandAdd, "a"), types.ErrTryAgainLater},
		"command differs from path": {"/cni/del", newCall(cni.CommandAdd, "a"), types.ErrInvalidEnvironmentVariables},
		"malformed body":            {"/cni/add", "x", types.ErrDecodingFailure},
		"invalid call":              {"/cni/add", newCall(cni.CommandAdd, ""), types.ErrInvalidEnvironmentVariables},
		"too long":                  {"/cni/add", huge, types.ErrDecodingFailure},
		"CHECK without prevResult":  {"/cni/check", newCall(cni.CommandCheck, "a"), types.ErrInvalidNetworkConfig},
		"wrong network":             {"/cni/gc", cni.Call{Command: cni.CommandGC, Config: []byte(`{}`)}, types.ErrInvalidNetworkConfig},
		"no configuration":          {"/cni/gc", cni.Call{Command: cni.CommandGC}, types.ErrInvalidNetworkConfig},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			_, err := post(t.Context(), socket, tt.path, tt.body)
			var cniErr *types.Error
			if !errors.As(err, &cniErr) || cniErr.Code != tt.wantCode {
				t.Errorf("got error %v, want code %d", err, tt.wantCode)
			}
		})
	}
	if n.leftoverCount() != 0 {
		t.Error("a record, veth or pending DEL was left behind")
	}
}

func TestAdditionalHandlerIsServedOnSameSocket(t *testing.T) {
	s := newFakeNode().newServer(0)
	s.Handle("POST /status", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte("fine")) }))
	if got, err := post(t.Context(), startServer(t, s), "/status", nil); string(got) != "fine" {
		t.Errorf("got %q and error %v, want the handler's response", got, err)
	}
}

// blockAdd makes the container's ADDs block until their context is canceled. The returned channel receives when an ADD
// blocks.
func (n *fakeNode) blockAdd(id string) (waiting chan struct{}) {
	waiting = make(chan struct{}, 1)
	n.policyWaitHooks[id] = func(ctx context.Context) error {
		waiting <- struct{}{}
		<-ctx.Done()
		return ctx.Err()
	}
	return waiting
}

func TestInterruptedAddRollsBack(t *testing.T) {
	tests := map[string]struct {
		interrupt func(client, agent context.CancelFunc)
		wantReply bool
	}{
		"when the client disconnects": {func(client, _ context.CancelFunc) { client() }, false},
		"when the agent shuts down":   {func(_, agent context.CancelFunc) { agent() }, true},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			n := newFakeNode()
			waiting := n.blockAdd("a")
			l, err := Listen(filepath.Join(t.TempDir(), "agent.sock"))
			if err != nil {
				t.Fatal(err)
			}
			agentCtx, agent := context.WithCancel(t.Context())
			served := make(chan error, 1)
			go func() { served <- n.newServer(0).Serve(agentCtx, l) }()
			clientCtx, client := context.WithCancel(t.Context())
			replied := make(chan error, 1)
			go func() {
				_, err := post(clientCtx, l.Addr().String(), "/cni/add", newCall(cni.CommandAdd, "a"))
				replied <- err
			}()
			select {
			case <-waiting:
			case err := <-replied:
				t.Fatalf("ADD did not wait: %v", err)
			}
			tt.interrupt(client, agent)
			var cniErr *types.Error
			if err := <-replied; tt.wantReply && (!errors.As(err, &cniErr) || cniErr.Code != types.ErrTryAgainLater) {
				t.Errorf("got reply %v, want code 11", err)
			}
			for deadline := time.Now().Add(time.Minute); n.leftoverCount() > 0 && time.Now().Before(deadline); {
				time.Sleep(time.Millisecond)
			}
			if n.leftoverCount() > 0 {
				t.Error("a record, veth or pending DEL was left behind")
			}
			client()
			agent()
			if err := <-served; err != nil {
				t.Error(err)
			}
		})
	}
}

// TestTimedOutAddRollsBack checks that an ADD that times out while waiting for policies leaves nothing behind. It uses
// a fake clock and no socket, because on a busy machine a real timeout could expire before the ADD starts waiting.
func TestTimedOutAddRollsBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newFakeNode()
		waiting := n.blockAdd("a")
		body, err := json.Marshal(newCall(cni.CommandAdd, "a"))
		if err != nil {
			t.Fatal(err)
		}
		w, start := httptest.NewRecorder(), time.Now()
		n.newServer(time.Minute).mux.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/cni/add", bytes.NewReader(body)))
		if elapsed := time.Since(start); len(waiting) != 1 || elapsed < time.Minute || elapsed > time.Minute+time.Second {
			t.Errorf("ADD blocked %d times and took %v, want once and a minute", len(waiting), elapsed)
		}
		var reply types.Error
		if err := json.Unmarshal(w.Body.Bytes(), &reply); err != nil || reply.Code != types.ErrTryAgainLater {
			t.Errorf("got reply %s, want code 11", w.Body)
		}
		if n.leftoverCount() > 0 {
			t.Error("a record, veth or pending DEL was left behind")
		}
	})
}

func TestOperationsOfOneContainerNeverOverlap(t *testing.T) {
	n := newFakeNode()
	socket := startServer(t, n.newServer(0))
	var group sync.WaitGroup
	for worker := range 8 {
		group.Go(func() {
			rng := rand.New(rand.NewPCG(uint64(worker), 0))
			for range 20 {
				id := fmt.Sprint("c", rng.IntN(3))
				command := []cni.Command{cni.CommandAdd, cni.CommandDel, cni.CommandGC}[rng.IntN(3)]
				// Ignore errors: an ADD of an existing attachment is expected to fail.
				_, _ = post(context.Background(), socket, "/cni/"+strings.ToLower(string(command)), newCall(command, id))
			}
		})
	}
	group.Wait()
	if n.overlapCount > 0 {
		t.Errorf("got %d overlapping operations, want 0", n.overlapCount)
	}
}

func TestSlowAddDoesNotBlockOtherContainers(t *testing.T) {
	n := newFakeNode()
	waiting := n.blockAdd("slow")
	socket := startServer(t, n.newServer(0))
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		_, _ = post(ctx, socket, "/cni/add", newCall(cni.CommandAdd, "slow"))
	}()
	<-waiting
	if _, err := post(t.Context(), socket, "/cni/add", newCall(cni.CommandAdd, "quick")); err != nil {
		t.Error(err)
	}
	cancel()
	<-done
}

func TestPendingDelsCompleteBeforeRequestsAreServed(t *testing.T) {
	n := newFakeNode()
	a := cni.NewAttachment(cni.Request{Key: cni.Key{ContainerID: "a", IfName: "eth0"}}, 1420)
	n.records[a.Key] = a
	n.links[a.HostInterface] = true
	n.pendingDels[a.Key] = true
	socket := startServer(t, n.newServer(0))
	// The server completes pending DELs before it serves requests, so any reply shows that they are done.
	if _, err := post(t.Context(), socket, "/cni/del", newCall(cni.CommandDel, "other")); err != nil {
		t.Fatal(err)
	}
	if n.leftoverCount() != 0 {
		t.Errorf("got %d leftovers, want 0", n.leftoverCount())
	}
}

func TestPendingDelThatFailsIsKept(t *testing.T) {
	n := newFakeNode()
	k := cni.Key{ContainerID: "a", IfName: "eth0"}
	n.pendingDels[k], n.gateCloseErr = true, errors.New("injected")
	s := n.newServer(0)
	s.finishPendingDels(t.Context())
	if n.leftoverCount() != 1 {
		t.Error("a failed pending DEL was discarded")
	}
	n.gateCloseErr = nil
	s.finishPendingDels(t.Context())
	if n.leftoverCount() != 0 {
		t.Error("the pending DEL was not completed on retry")
	}
}

// TestPendingDelDoesNotDeleteNewerAttachment checks that ADD completes a pending DEL for the same key, which would
// otherwise delete the new attachment later.
func TestPendingDelDoesNotDeleteNewerAttachment(t *testing.T) {
	n := newFakeNode()
	s := n.newServer(0)
	socket := startServer(t, s)
	k := cni.Key{ContainerID: "a", IfName: "eth0"}
	if _, err := post(t.Context(), socket, "/cni/add", newCall(cni.CommandAdd, "a")); err != nil {
		t.Fatal(err)
	}
	n.mu.Lock()
	n.pendingDels[k] = true
	n.mu.Unlock()
	if _, err := post(t.Context(), socket, "/cni/add", newCall(cni.CommandAdd, "a")); err != nil {
		t.Fatal(err)
	}
	s.finishPendingDels(t.Context())
	if _, ok := n.Get(k); !ok || (fakePending{n}).Has(k) {
		t.Error("the new attachment was deleted, or the DEL is still pending")
	}
}
