package plugin

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/containernetworking/cni/libcni"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/conflist"
	"github.com/kithnet/kith/cni/conflist/conflisttest"
	"github.com/kithnet/kith/cni/ipam"
	"github.com/kithnet/kith/cni/pending"
	"github.com/kithnet/kith/cni/repair"
	"github.com/kithnet/kith/cni/server"
	"github.com/kithnet/kith/cni/veth"
)

// fileGate is a fake cni.Gate, the component that blocks a pod's traffic until its policies are applied. It is a
// directory with one file per unblocked attachment. For a pod named "slow", it waits until the context is canceled.
type fileGate string

func (g fileGate) path(a cni.Attachment) string { return filepath.Join(string(g), a.HostInterface) }

func (g fileGate) Prepare(ctx context.Context, p cni.Pod) func(cni.Attachment) error {
	return func(a cni.Attachment) error {
		if p.Name == "slow" {
			<-ctx.Done()
			return ctx.Err()
		}
		return os.WriteFile(g.path(a), nil, 0o600)
	}
}

func (g fileGate) Close(_ context.Context, a cni.Attachment) error {
	if err := os.Remove(g.path(a)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

func (g fileGate) Check(_ context.Context, a cni.Attachment) error {
	_, err := os.Stat(g.path(a))
	return err
}

// noopConntrackCleaner is a fake cni.Conntrack that leaves conntrack entries untouched.
type noopConntrackCleaner struct{}

func (noopConntrackCleaner) DeleteConnections(context.Context, []netip.Addr) error { return nil }

// runTestAgent runs an agent without policy enforcement or a mesh, until SIGTERM.
func runTestAgent(dir string) {
	if err := serveTestAgent(dir); err != nil {
		fmt.Fprintln(os.Stderr, "agent:", err)
		os.Exit(1)
	}
}

func serveTestAgent(dir string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	store, err := ipam.Open(filepath.Join(dir, "ipam"))
	if err != nil {
		return err
	}
	cidrs := []netip.Prefix{netip.MustParsePrefix("10.1.0.0/28"), netip.MustParsePrefix("fd00::/64")}
	if err := store.SetCIDRs(cidrs); err != nil {
		return err
	}
	if err := store.UseTombstones(pending.Dir(filepath.Join(dir, "run", "unsaved-del"))); err != nil {
		return err
	}
	gate := filepath.Join(dir, "gate")
	if err := os.MkdirAll(gate, 0o700); err != nil {
		return err
	}
	links := veth.New("/proc/sys")
	if err := errors.Join(links.EnableIPv4Forwarding(), links.EnableIPv6Forwarding()); err != nil {
		return err
	}
	log := slog.New(slog.NewTextHandler(os.Stderr, nil))
	pods := &repair.PodRepairer{Log: log, Links: links, Records: store, SetMAC: func(a cni.Attachment) error { return store.SetPodMAC(a.Key, a.PodMAC) }}
	deps := cni.Deps{
		IPAM: store, Records: store, Links: links, Gate: fileGate(gate), Conntrack: noopConntrackCleaner{},
		ReservedPorts: cni.ReservedPorts{{Protocol: "udp", Port: 51820, ConfigKey: "wireguard.port"}},
		CheckReady:    func(context.Context) error { return nil },
		MTU:           func() int { return 1420 },
		AdoptMAC:      pods.AdoptMAC,
	}
	l, err := server.Listen(filepath.Join(dir, "run", "agent.sock"))
	if err != nil {
		return err
	}
	if _, err := cni.Reconcile(ctx, deps); err != nil {
		return err
	}
	s := server.New(server.Options{
		Deps:    deps,
		Pending: pending.Dir(filepath.Join(dir, "run", cni.PendingDir)),
		Log:     log,
		Timeout: 5 * time.Second,
	})
	watch, err := links.WatchPods()
	if err != nil {
		return err
	}
	go func() { _ = watch.Run(ctx) }()
	go func() { _ = pods.Run(ctx, watch, s.TryLock) }()
	return s.Serve(ctx, l)
}

// agentConfList returns the conflist that the agent writes.
func agentConfList(t *testing.T, socket string) *libcni.NetworkConfigList {
	t.Helper()
	dir := t.TempDir()
	conflisttest.Write(t, dir, socket)
	list, err := libcni.NetworkConfFromFile(filepath.Join(dir, conflist.FileName))
	if err != nil {
		t.Fatal(err)
	}
	return list
}
