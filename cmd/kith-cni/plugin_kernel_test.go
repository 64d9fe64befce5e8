//go:build kernel

package main

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/kithnet/kith/kithtest"

	"github.com/containernetworking/cni/libcni"
	"github.com/containernetworking/cni/pkg/types"
	"github.com/containernetworking/plugins/pkg/ns"
)

func TestLifeOfAttachments(t *testing.T) {
	if !isolated(t) {
		return
	}
	n := newNode(t, "1.1.0")
	ctx := context.Background()
	netns := []string{kithtest.Sandbox(t), kithtest.Sandbox(t)}
	a, b := n.add(t, "aaa", netns[0]), n.add(t, "bbb", netns[1])
	for _, addr := range []string{"10.1.0.3", "fd00::3"} {
		run(t, "ping", "-c1", "-W20", addr)
		within(t, netns[0], "ping", "-c1", "-W20", addr)
	}
	for _, conf := range []*libcni.RuntimeConf{a, b} {
		if err := n.runtime.CheckNetworkList(ctx, n.list, conf); err != nil {
			t.Errorf("CHECK %s: %v", conf.ContainerID, err)
		}
	}
	if _, err := n.runtime.AddNetworkList(ctx, n.list, a); codeOf(t, err) != types.ErrInvalidEnvironmentVariables {
		t.Errorf("second ADD: %v", err)
	}
	n.stop(t, syscall.SIGKILL)
	run(t, "ping", "-c1", "-W20", "10.1.0.2")
	n.start(t)
	if err := n.runtime.CheckNetworkList(ctx, n.list, a); err != nil {
		t.Errorf("CHECK after a restart: %v", err)
	}
	within(t, netns[0], "ip", "route", "del", "default")
	if err := n.runtime.CheckNetworkList(ctx, n.list, a); codeOf(t, err) != 100 {
		t.Errorf("CHECK of an attachment without route: %v", err)
	}
	for range 2 {
		for _, conf := range []*libcni.RuntimeConf{a, b} {
			if err := n.runtime.DelNetworkList(ctx, n.list, conf); err != nil {
				t.Errorf("DEL: %v", err)
			}
		}
	}
	if left := n.left(t); left != "" {
		t.Error(left)
	}
}

func TestGC(t *testing.T) {
	if !isolated(t) {
		return
	}
	n := newNode(t, "1.1.0")
	n.add(t, "aaa", kithtest.Sandbox(t))
	n.add(t, "bbb", kithtest.Sandbox(t))
	run(t, "ip", "link", "add", "kith-0123456789", "type", "veth", "peer", "nobody")
	// Use an empty runtime cache, so that only the plugin knows about the stale attachment.
	n.runtime = libcni.NewCNIConfigWithCacheDir(n.runtime.Path, t.TempDir(), nil)
	args := &libcni.GCArgs{ValidAttachments: []types.GCAttachment{{ContainerID: "bbb", IfName: "eth0"}}}
	for range 2 {
		if err := n.runtime.GCNetworkList(t.Context(), n.list, args); err != nil {
			t.Fatal(err)
		}
		run(t, "ping", "-c1", "-W20", "10.1.0.3")
		if out := run(t, "ip", "-o", "link"); strings.Count(out, "kith-") != 1 {
			t.Error(out)
		}
	}
	if err := n.runtime.GCNetworkList(t.Context(), n.list, &libcni.GCArgs{}); err != nil {
		t.Fatal(err)
	}
	if left := n.left(t); left != "" {
		t.Error(left)
	}
}

func TestExhaustionAndStatus(t *testing.T) {
	if !isolated(t) {
		return
	}
	n := newNode(t, "1.1.0")
	var took []time.Duration
	for i := range 13 {
		netns, idle := kithtest.Sandbox(t), startTime(t)
		start := time.Now()
		n.add(t, fmt.Sprint("c", i), netns)
		took = append(took, time.Since(start)-4*idle)
	}
	slices.Sort(took)
	// The machine may be loaded, so only some ADDs must be fast, after discounting the current cost of starting the
	// plugin.
	if quick := took[3]; quick > 100*time.Millisecond {
		t.Errorf("ADD takes %v", quick)
	}
	t.Logf("ADD takes %v more", took)
	if err := n.runtime.GetStatusNetworkList(t.Context(), n.list); err != nil {
		t.Errorf("STATUS of a full node, which keeps its pods: %v", err)
	}
	_, err := n.runtime.AddNetworkList(t.Context(), n.list, runtimeConf("more", kithtest.Sandbox(t)))
	if codeOf(t, err) != types.ErrTryAgainLater || !strings.Contains(err.Error(), "10.1.0.0/28 (13 of 13 in use)") {
		t.Errorf("ADD: %v", err)
	}
}

func TestDelWhileTheAgentIsAway(t *testing.T) {
	if !isolated(t) {
		return
	}
	n := newNode(t, "1.1.0")
	conf := n.add(t, "aaa", kithtest.Sandbox(t))
	n.stop(t, syscall.SIGKILL)
	if err := n.runtime.DelNetworkList(t.Context(), n.list, conf); err != nil {
		t.Error(err)
	}
	if _, err := n.runtime.AddNetworkList(t.Context(), n.list, runtimeConf("bbb", kithtest.Sandbox(t))); codeOf(t, err) != types.ErrTryAgainLater {
		t.Errorf("ADD: %v", err)
	}
	if got := codeOf(t, n.runtime.GetStatusNetworkList(t.Context(), n.list)); got != 0 {
		t.Errorf("STATUS of a node that has served: code %d", got)
	}
	n.start(t)
	if left := n.left(t); left != "" {
		t.Error(left)
	}
}

func TestAddIsUndoneWhenTheRuntimeGivesUp(t *testing.T) {
	if !isolated(t) {
		return
	}
	n := newNode(t, "1.1.0")
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if _, err := n.runtime.AddNetworkList(ctx, n.list, runtimeConf("slow", kithtest.Sandbox(t))); err == nil {
		t.Error("ADD succeeded")
	}
	time.Sleep(200 * time.Millisecond)
	if left := n.left(t); left != "" {
		t.Error(left)
	}
	start := time.Now()
	_, err := n.runtime.AddNetworkList(t.Context(), n.list, runtimeConf("slow", kithtest.Sandbox(t)))
	if took := time.Since(start); codeOf(t, err) != types.ErrTryAgainLater || took < 4*time.Second {
		t.Errorf("ADD without policy after %v: %v", took, err)
	}
}

// TestNothingLeaksWhenTheAgentIsKilled kills the agent repeatedly while pods are added and deleted, and checks that no
// state remains.
func TestNothingLeaksWhenTheAgentIsKilled(t *testing.T) {
	if !isolated(t) {
		return
	}
	n := newNode(t, "1.1.0")
	var pods sync.WaitGroup
	for worker := range 3 {
		netns := kithtest.Sandbox(t)
		pods.Go(func() {
			for i := range 25 {
				conf := runtimeConf(fmt.Sprintf("w%d-%d", worker, i), netns)
				_, _ = n.runtime.AddNetworkList(context.Background(), n.list, conf)
				for n.runtime.DelNetworkList(context.Background(), n.list, conf) != nil {
					time.Sleep(5 * time.Millisecond)
				}
			}
		})
	}
	done := make(chan struct{})
	go func() { pods.Wait(); close(done) }()
	for kills := 0; ; kills++ {
		time.Sleep(time.Duration(rand.IntN(60)) * time.Millisecond)
		n.stop(t, syscall.SIGKILL)
		n.start(t)
		select {
		case <-done:
			t.Logf("%d kills", kills)
			if left := n.left(t); left != "" {
				t.Error(left)
			}
			return
		default:
		}
	}
}

func TestOlderVersions(t *testing.T) {
	if !isolated(t) {
		return
	}
	for _, version := range []string{"0.3.1", "0.4.0", "1.0.0"} {
		n := newNode(t, version)
		conf := n.add(t, "aaa", kithtest.Sandbox(t))
		run(t, "ping", "-c1", "-W20", "10.1.0.2")
		if version != "0.3.1" {
			if err := n.runtime.CheckNetworkList(t.Context(), n.list, conf); err != nil {
				t.Errorf("version %s: CHECK: %v", version, err)
			}
		}
		if err := n.runtime.DelNetworkList(t.Context(), n.list, conf); err != nil {
			t.Errorf("version %s: DEL: %v", version, err)
		}
		n.stop(t, syscall.SIGTERM)
	}
}

// TestHostPortReachesPod checks that the reference portmap plugin works with kith-cni's result.
func TestChainWithHostPort(t *testing.T) {
	if !isolated(t) {
		return
	}
	n, _ := chained(t)
	netns := kithtest.Sandbox(t)
	conf := runtimeConf("aaa", netns)
	conf.CapabilityArgs = map[string]any{"portMappings": []map[string]any{{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}}}
	if _, err := n.runtime.AddNetworkList(t.Context(), n.list, conf); err != nil {
		t.Fatal(err)
	}
	var l net.Listener
	err := ns.WithNetNSPath(netns, func(ns.NetNS) (err error) {
		l, err = net.Listen("tcp", "10.1.0.2:80")
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			_, _ = conn.Write([]byte("hello"))
			_ = conn.Close()
		}
	}()
	conn, err := net.DialTimeout("tcp", "192.0.2.1:8080", 20*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(conn); string(got) != "hello" {
		t.Errorf("%q %v", got, err)
	}
	if err := n.runtime.CheckNetworkList(t.Context(), n.list, conf); err != nil {
		t.Errorf("CHECK: %v", err)
	}
	if err := n.runtime.DelNetworkList(t.Context(), n.list, conf); err != nil {
		t.Errorf("DEL: %v", err)
	}
	if left := n.left(t); left != "" {
		t.Error(left)
	}
}
