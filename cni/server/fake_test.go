package server

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/containernetworking/cni/pkg/types"

	"github.com/kithnet/kith/cni"
)

// fakeNode holds the in-memory state behind the fake cni.Deps. When ADD waits for a container's policies, it runs that
// container's entry in policyWaitHooks, if any.
type fakeNode struct {
	mu              sync.Mutex
	records         map[cni.Key]cni.Attachment
	links           map[string]bool
	pendingDels     map[cni.Key]bool
	policyWaitHooks map[string]func(context.Context) error
	// runningByContainer counts the operations in progress for each container, to detect overlapping operations.
	runningByContainer map[string]int
	overlapCount       int
	gateCloseErr       error
	readyErr           error
	availableErr       error
	endedSandboxes     map[string]bool // by path
}

func newFakeNode() *fakeNode {
	return &fakeNode{
		records: map[cni.Key]cni.Attachment{}, links: map[string]bool{}, pendingDels: map[cni.Key]bool{},
		policyWaitHooks: map[string]func(context.Context) error{}, runningByContainer: map[string]int{},
	}
}

func (n *fakeNode) Allocate(a cni.Attachment) (cni.Attachment, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.availableErr != nil && len(n.records) > 0 {
		return cni.Attachment{}, n.availableErr
	}
	n.records[a.Key] = a
	return a, nil
}

func (n *fakeNode) Release(k cni.Key) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.records, k)
	return nil
}

func (n *fakeNode) Available() error { return n.availableErr }

func (n *fakeNode) Get(k cni.Key) (cni.Attachment, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	a, ok := n.records[k]
	return a, ok
}

func (n *fakeNode) List() []cni.Attachment {
	n.mu.Lock()
	defer n.mu.Unlock()
	var all []cni.Attachment
	for _, a := range n.records {
		all = append(all, a)
	}
	return all
}

func (n *fakeNode) Commit(cni.Key) error { return nil }

// leftoverCount returns the number of records, veths and pending DELs that still exist.
func (n *fakeNode) leftoverCount() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.records) + len(n.links) + len(n.pendingDels)
}

type fakeLinks struct{ *fakeNode }

func (l fakeLinks) Create(_ context.Context, a cni.Attachment, open func() error) error {
	l.mu.Lock()
	l.links[a.HostInterface] = true
	l.mu.Unlock()
	return open()
}

func (l fakeLinks) Check(context.Context, cni.Attachment) error { return nil }

func (l fakeLinks) Delete(_ context.Context, name string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.links, name)
	return nil
}

func (l fakeLinks) List(context.Context) ([]string, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Collect(maps.Keys(l.links)), nil
}

func (l fakeLinks) SandboxExists(netns string) bool { return !l.endedSandboxes[netns] }

type fakeConnections struct{}

func (fakeConnections) DeleteConnections(context.Context, []netip.Addr) error { return nil }

// fakeGate implements cni.Gate, which blocks a pod's traffic until its policies are applied.
type fakeGate struct{ *fakeNode }

func (g fakeGate) Prepare(ctx context.Context, _ cni.Pod) func(cni.Attachment) error {
	return func(a cni.Attachment) error { return g.open(ctx, a) }
}

func (g fakeGate) open(ctx context.Context, a cni.Attachment) error {
	defer g.trackOperation(a.ContainerID)()
	g.mu.Lock()
	hook := g.policyWaitHooks[a.ContainerID]
	g.mu.Unlock()
	if hook != nil {
		return hook(ctx)
	}
	return nil
}

func (g fakeGate) Close(_ context.Context, a cni.Attachment) error {
	defer g.trackOperation(a.ContainerID)()
	return g.gateCloseErr
}

func (g fakeGate) Check(context.Context, cni.Attachment) error { return nil }

func (g fakeGate) trackOperation(id string) (leave func()) {
	g.mu.Lock()
	g.runningByContainer[id]++
	if g.runningByContainer[id] > 1 {
		g.overlapCount++
	}
	g.mu.Unlock()
	time.Sleep(time.Millisecond)
	return func() {
		g.mu.Lock()
		g.runningByContainer[id]--
		g.mu.Unlock()
	}
}

type fakePending struct{ *fakeNode }

func (p fakePending) List() ([]cni.Key, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	var keys []cni.Key
	for k := range p.pendingDels {
		keys = append(keys, k)
	}
	return keys, errors.New("one more is damaged")
}

func (p fakePending) Has(k cni.Key) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.pendingDels[k]
}

func (p fakePending) Remove(k cni.Key) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.pendingDels, k)
	return nil
}

func (n *fakeNode) newServer(limit time.Duration) *Server {
	return New(Options{
		Deps: cni.Deps{
			IPAM: n, Records: n, Links: fakeLinks{n}, Gate: fakeGate{n}, Conntrack: fakeConnections{},
			CheckReady: func(context.Context) error { return n.readyErr },
			MTU:        func() int { return 1420 },
		},
		Pending: fakePending{n}, Log: slog.New(slog.DiscardHandler), Timeout: limit,
	})
}

// startServer serves on a temporary socket until the test ends, and returns the socket's path.
func startServer(t *testing.T, s *Server) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "run", "agent.sock")
	l, err := Listen(path)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Serve(ctx, l) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
	})
	return path
}

func newCall(command cni.Command, id string) cni.Call {
	return cni.Call{
		Command: command, ContainerID: id, IfName: "eth0", Netns: "/run/netns/" + id,
		Args:   "K8S_POD_NAMESPACE=ns;K8S_POD_NAME=" + id,
		Config: []byte(`{"cniVersion":"1.1.0","name":"kith","cni.dev/valid-attachments":[]}`),
	}
}

func post(ctx context.Context, socket, path string, body any) ([]byte, error) {
	data, err := json.Marshal(body)
	if err != nil {
		return nil, err
	}
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}
	client := http.Client{Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://kith"+path, bytes.NewReader(data))
	if err != nil {
		return nil, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	reply, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode == http.StatusOK {
		return reply, err
	}
	var cniErr types.Error
	if err := json.Unmarshal(reply, &cniErr); err != nil {
		return nil, fmt.Errorf("%s: %s", resp.Status, reply)
	}
	return nil, &cniErr
}
