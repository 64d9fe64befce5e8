package server

import (
	"context"
	"testing"
	"time"

	"github.com/kithnet/kith/cni"
)

// TestExternalContainerLockExcludesCNIOperations checks that TryLock blocks a container's CNI operations, and fails
// while an operation is running or a DEL is pending. Options.OnUnlock must be called after each operation.
func TestExternalContainerLockExcludesCNIOperations(t *testing.T) {
	n := newFakeNode()
	ended := make(chan struct{}, 10)
	s := n.newServer(0)
	s = New(Options{Deps: s.Deps, Pending: s.Pending, Log: s.Log, OnUnlock: func() { ended <- struct{}{} }})
	await := func() {
		t.Helper()
		select {
		case <-ended:
		case <-time.After(30 * time.Second):
			t.Fatal("Ended was not called")
		}
	}
	socket := startServer(t, s)
	key := cni.Key{ContainerID: "a", IfName: "eth0"}
	gateReached, proceed := make(chan struct{}), make(chan struct{})
	n.policyWaitHooks["a"] = func(context.Context) error { close(gateReached); <-proceed; return nil }
	added := make(chan error, 1)
	go func() {
		_, err := post(t.Context(), socket, "/cni/add", newCall(cni.CommandAdd, "a"))
		added <- err
	}()
	<-gateReached
	if _, free := s.TryLock(key); free {
		t.Error("TryLock succeeded during ADD")
	}
	close(proceed)
	await()
	if err := <-added; err != nil {
		t.Fatal(err)
	}
	release, free := s.TryLock(key)
	if !free {
		t.Fatal("TryLock failed after ADD")
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := s.del(ctx, cni.Request{Key: key}); err == nil || n.leftoverCount() == 0 {
		t.Errorf("DEL during TryLock: got error %v and %d leftovers, want it to block", err, n.leftoverCount())
	}
	release()
	n.mu.Lock()
	n.pendingDels[key] = true
	n.mu.Unlock()
	if _, free := s.TryLock(key); free {
		t.Fatal("TryLock succeeded while a DEL is pending")
	}
	if _, err := s.del(t.Context(), cni.Request{Key: key}); err != nil || n.leftoverCount() != 0 {
		t.Errorf("DEL: got error %v and %d leftovers, want none", err, n.leftoverCount())
	}
	await()
}
