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
type believer struct{}

func (believer) Verify(claim.Heard) error { return nil }
func (believer) Conflict(string)          {}

// TestJoinRetriesWhileGossipPortIsInUse checks that the agent keeps running while another process has the gossip port.
// Status must name the port, the cause and the fix, and gossip must start once the port is free.
func TestTakenPortIsWaitedFor(t *testing.T) {
	at := kithtest.ReservePort(t)
	other, err := net.ListenPacket("udp", at.String())
	if err != nil {
		t.Fatal(err)
	}
	a := &agent{log: slog.New(slog.DiscardHandler), self: &engine.Self{}, enforcer: &enforce.Enforcer{}}
	tries := 0
	ctx, end := context.WithCancel(t.Context())
	defer end()
	g, err := a.join(ctx, func() (*gossip.Gossip, error) {
		if tries++; tries == 2 {
			said := strings.Join(a.notReady(), "\n")
			for _, want := range []string{at.String(), "address already in use", "ss -lntup", "gossip.port"} {
				if !strings.Contains(said, want) {
					t.Errorf("status says %q, not %q", said, want)
				}
			}
			_ = other.Close()
		}
		g, err := gossip.Start(gossip.Config{
			Name: "one", Bind: at, Keys: [][]byte{make([]byte, 32)}, Record: []byte("record"), Verifier: believer{}, Log: slog.New(slog.DiscardHandler),
		})
		if err != nil && tries > 1 {
			t.Errorf("start once the port is free: %v", err)
			end()
		}
		return g, err
	})
	if err != nil || tries != 2 {
		t.Fatalf("%d tries: %v", tries, err)
	}
	if said := strings.Join(a.notReady(), "\n"); strings.Contains(said, "gossip.port") {
		t.Errorf("status still says %q", said)
	}
	end()
	_ = g.Run(ctx) // closes the sockets
}

// TestResolveReachesReturnsAPIServerOrLiteralAddress checks that "api-server" is an error until the API server's
// addresses are known.
func TestReached(t *testing.T) {
	if got, err := reached(config.ReachesAPIServer, nil); err == nil || !strings.Contains(err.Error(), "underlay.reaches api-server") {
		t.Errorf("before it has said: %v, %v", got, err)
	}
	servers := kithtest.Addrs("192.0.2.1", "192.0.2.2")
	if got, err := reached(config.ReachesAPIServer, servers); err != nil || !slices.Equal(got, servers) {
		t.Errorf("servers %v, %v", got, err)
	}
	if got, err := reached("192.0.2.7", servers); err != nil || !slices.Equal(got, kithtest.Addrs("192.0.2.7")) {
		t.Errorf("an address: %v, %v", got, err)
	}
}
