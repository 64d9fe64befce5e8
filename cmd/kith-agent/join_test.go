package main

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/config"
	"github.com/kithnet/kith/kithtest"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/engine"
	"github.com/kithnet/kith/overlay/gossip"
	"github.com/kithnet/kith/policy/enforce"
)

// acceptAllVerifier accepts every gossip claim.
type acceptAllVerifier struct{}

func (acceptAllVerifier) Verify(claim.Heard) error { return nil }
func (acceptAllVerifier) Conflict(string)          {}

// TestJoinRetriesWhileGossipPortIsInUse checks that the agent keeps running while another process has the gossip port.
// Status must name the port, the cause and the fix, and gossip must start once the port is free.
func TestJoinRetriesWhileGossipPortIsInUse(t *testing.T) {
	at := kithtest.ReservePort(t)
	other, err := net.ListenPacket("udp", at.String())
	if err != nil {
		t.Fatal(err)
	}
	a := &agent{log: slog.New(slog.DiscardHandler), self: &engine.Self{}, enforcer: &enforce.Enforcer{}}
	tries := 0
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	g, err := a.joinGossip(ctx, func() (*gossip.Gossip, error) {
		if tries++; tries == 2 {
			reasons := strings.Join(a.notReadyReasons(), "\n")
			for _, want := range []string{at.String(), "address already in use", "ss -lntup", "gossip.port"} {
				if !strings.Contains(reasons, want) {
					t.Errorf("status says %q, not %q", reasons, want)
				}
			}
			_ = other.Close()
		}
		g, err := gossip.Start(gossip.Config{
			Name: "one", Bind: at, Keys: [][]byte{make([]byte, 32)}, Record: []byte("record"), Verifier: acceptAllVerifier{}, Log: slog.New(slog.DiscardHandler),
		})
		if err != nil && tries > 1 {
			t.Errorf("start once the port is free: %v", err)
			cancel()
		}
		return g, err
	})
	if err != nil || tries != 2 {
		t.Fatalf("%d tries: %v", tries, err)
	}
	if reasons := strings.Join(a.notReadyReasons(), "\n"); strings.Contains(reasons, "gossip.port") {
		t.Errorf("status still says %q", reasons)
	}
	cancel()
	_ = g.Run(ctx) // closes the sockets
}

// TestResolveReachesReturnsAPIServerOrLiteralAddress checks that "api-server" is an error until the API server's
// addresses are known.
func TestResolveReachesReturnsAPIServerOrLiteralAddress(t *testing.T) {
	if got, err := resolveReaches(config.ReachesAPIServer, nil); err == nil || !strings.Contains(err.Error(), "underlay.reaches api-server") {
		t.Errorf("before it has said: %v, %v", got, err)
	}
	servers := kithtest.Addrs("192.0.2.1", "192.0.2.2")
	if got, err := resolveReaches(config.ReachesAPIServer, servers); err != nil || !slices.Equal(got, servers) {
		t.Errorf("servers %v, %v", got, err)
	}
	if got, err := resolveReaches("192.0.2.7", servers); err != nil || !slices.Equal(got, kithtest.Addrs("192.0.2.7")) {
		t.Errorf("an address: %v, %v", got, err)
	}
}
