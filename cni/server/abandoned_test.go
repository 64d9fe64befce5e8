package server

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/cni"
)

func TestAddReleasesOnlyAbandonedAttachments(t *testing.T) {
	web := cni.Pod{Namespace: "ns", Name: "web", UID: "1"}
	namesake, withoutUID := cni.Pod{Namespace: "ns", Name: "web", UID: "2"}, cni.Pod{Namespace: "ns", Name: "web"}
	for _, tt := range []struct {
		name           string
		oldPod, newPod cni.Pod
		oldInterface   string
		state          string // any of the words sandbox, veth, locked and exhausted
		wantReleased   bool
	}{
		{"earlier attempt", web, web, "eth0", "", true},
		{"sandbox that exists", web, web, "eth0", "sandbox", false},
		{"running sandbox without a mount", web, web, "eth0", "veth", false},
		{"running sandbox that is locked", web, web, "eth0", "sandbox veth locked", false},
		{"secondary interface", web, web, "net1", "", false},
		{"another pod with the same name", namesake, web, "eth0", "", false},
		{"no UIDs", withoutUID, withoutUID, "eth0", "", false},
		{"another pod, and no free IP", cni.Pod{Name: "job"}, web, "eth0", "exhausted", true},
		{"another running pod, and no free IP", cni.Pod{Name: "job"}, web, "eth0", "exhausted sandbox veth", false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			has := func(word string) bool { return slices.Contains(strings.Fields(tt.state), word) }
			old := cni.NewAttachment(cni.Request{Key: cni.Key{ContainerID: "old", IfName: tt.oldInterface}, Netns: "/old", Pod: tt.oldPod}, 1420)
			old.Complete = true
			n := newFakeNode()
			n.records[old.Key] = old
			n.endedSandboxes = map[string]bool{old.Netns: !has("sandbox")}
			if has("veth") {
				n.links[old.HostInterface] = true
			}
			if has("exhausted") {
				n.availableErr = cni.ErrExhausted
			}
			s := n.newServer(0)
			if has("locked") {
				release, _ := s.TryLock(old.Key)
				defer release()
			}
			if _, err := s.add(t.Context(), cni.Request{Key: cni.Key{ContainerID: "new", IfName: "eth0"}, Pod: tt.newPod}); (err != nil) != (has("exhausted") && !tt.wantReleased) {
				t.Fatalf("got the error %v, want one only if no IP is free", err)
			}
			if _, kept := n.Get(old.Key); kept == tt.wantReleased {
				t.Errorf("got released %t, want %t", !kept, tt.wantReleased)
			}
		})
	}
}

// A repairer locks a container as soon as its veth is gone, which can coincide with the pod's next ADD.
func TestAddWaitsForTheLockOfAnAbandonedAttachment(t *testing.T) {
	for name, gcWaitsToo := range map[string]bool{"alone": false, "beside a waiting GC": true} {
		synctest.Test(t, func(t *testing.T) {
			next := cni.Request{Key: cni.Key{ContainerID: "new", IfName: "eth0"}, Pod: cni.Pod{Namespace: "ns", Name: "web", UID: "1"}}
			old := cni.NewAttachment(cni.Request{Key: cni.Key{ContainerID: "old", IfName: "eth0"}, Netns: "/old", Pod: next.Pod}, 1420)
			old.Complete = true
			n := newFakeNode()
			n.records[old.Key], n.endedSandboxes = old, map[string]bool{old.Netns: true}
			s := n.newServer(0)
			release, _ := s.TryLock(old.Key)
			var running sync.WaitGroup
			var addErr, gcErr error
			running.Go(func() { _, addErr = s.add(t.Context(), next) })
			synctest.Wait()
			if gcWaitsToo {
				running.Go(func() {
					_, gcErr = s.gc(t.Context(), cni.Request{Config: cni.NetConf{ValidAttachments: []cni.Key{old.Key, next.Key}}})
				})
				synctest.Wait()
			}
			release()
			running.Wait()
			if _, kept := n.Get(old.Key); kept || addErr != nil || gcErr != nil {
				t.Errorf("%s: got released %t and the errors %v and %v, want true and none", name, !kept, addErr, gcErr)
			}
		})
	}
}

func TestGCLogsEachAttachmentThatItDeletes(t *testing.T) {
	n := newFakeNode()
	for _, name := range []string{"valid", "first", "second"} {
		key := cni.Key{ContainerID: name, IfName: "eth0"}
		n.records[key] = cni.NewAttachment(cni.Request{Key: key, Pod: cni.Pod{Namespace: "ns", Name: name}}, 1420)
	}
	var log strings.Builder
	s := n.newServer(0)
	s.Log = slog.New(slog.NewTextHandler(&log, nil))
	if _, err := s.gc(t.Context(), cni.Request{Config: cni.NetConf{ValidAttachments: []cni.Key{{ContainerID: "valid", IfName: "eth0"}}}}); err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]int{"valid": 0, "first": 1, "second": 1} {
		if got := strings.Count(log.String(), "pod=ns/"+name); got != want {
			t.Errorf("got %d lines for the pod %s, want %d:\n%s", got, name, want, &log)
		}
	}
}

// lockedAbandonedSandbox is a node on which the sandbox of another pod has ended, and its container is locked.
type lockedAbandonedSandbox struct {
	node    *fakeNode
	server  *Server
	release func()
	// request is the ADD of a pod with host ports, which cleans up after all pods.
	request cni.Request
}

func newLockedAbandonedSandbox() lockedAbandonedSandbox {
	old := cni.NewAttachment(cni.Request{Key: cni.Key{ContainerID: "old", IfName: "eth0"}, Netns: "/old", Pod: cni.Pod{Name: "job"}}, 1420)
	n := newFakeNode()
	n.records[old.Key], n.endedSandboxes = old, map[string]bool{old.Netns: true}
	s := n.newServer(0)
	release, _ := s.TryLock(old.Key)
	return lockedAbandonedSandbox{node: n, server: s, release: release, request: cni.Request{
		Key:    cni.Key{ContainerID: "new", IfName: "eth0"},
		Config: cni.NetConf{Delegates: []cni.Delegate{{Name: cni.Portmap}}},
	}}
}

func TestAddSucceedsWhileAnotherPodsOperationIsStuck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLockedAbandonedSandbox()
		defer l.release()
		ctx, cancel := context.WithTimeout(t.Context(), DefaultTimeout)
		defer cancel()
		start := time.Now()
		if _, err := l.server.add(ctx, l.request); err != nil {
			t.Errorf("got the error %q after %v, want none", err, time.Since(start))
		}
	})
}

func TestDelDoesNotOvertakeAnAddThatWaitsForAnotherContainer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLockedAbandonedSandbox()
		var running sync.WaitGroup
		for _, operation := range []func(context.Context, cni.Request) (any, error){l.server.add, l.server.del} {
			running.Go(func() {
				if _, err := operation(t.Context(), l.request); err != nil {
					t.Error(err)
				}
			})
			time.Sleep(time.Second)
		}
		l.release()
		running.Wait()
		if _, attached := l.node.Get(l.request.Key); attached {
			t.Error("the container is attached after its DEL has succeeded")
		}
	})
}

func TestAddThatIsCanceledWhileItWaitsDoesNotAttach(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLockedAbandonedSandbox()
		defer l.release()
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		if _, err := l.server.add(ctx, l.request); !errors.Is(err, context.Canceled) {
			t.Errorf("got the error %v, want %v", err, context.Canceled)
		}
		if _, attached := l.node.Get(l.request.Key); attached {
			t.Error("the container is attached")
		}
	})
}
