package agent

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/engine"
	"github.com/kithnet/kith/overlay/gossip"
	"github.com/kithnet/kith/policy/enforce"
)

// acceptAllVerifier accepts every gossip claim.
type acceptAllVerifier struct{}

func (acceptAllVerifier) Verify(claim.GossipClaim) error { return nil }
func (acceptAllVerifier) ReportAddressConflict(string)   {}

// TestJoinRetriesWhileGossipPortIsInUse checks that the agent keeps running while another process has the gossip port.
// Status must name the port, the cause and the fix, and gossip must start once the port is free.
func TestJoinRetriesWhileGossipPortIsInUse(t *testing.T) {
	at := kithtest.ReservePort(t)
	other, err := net.ListenPacket("udp", at.String())
	if err != nil {
		t.Fatal(err)
	}
	a := newTestAgent()
	a.mesh.localNode, a.policy.enforcer = &engine.LocalNode{}, &enforce.Enforcer{}
	tries := 0
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	g, err := a.mesh.joinGossip(ctx, func() (*gossip.Gossip, error) {
		if tries++; tries == 2 {
			reasons := strings.Join(a.notReadyReasons(), "\n")
			for _, want := range []string{at.String(), "address already in use", "ss -lntup", "gossip.port"} {
				if !strings.Contains(reasons, want) {
					t.Errorf("got reasons %q, want them to contain %q", reasons, want)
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
		t.Fatalf("got %d attempts and the error %v, want success at the second", tries, err)
	}
	if reasons := strings.Join(a.notReadyReasons(), "\n"); strings.Contains(reasons, "gossip.port") {
		t.Errorf("after joining: got reasons %q, want none about gossip.port", reasons)
	}
	cancel()
	_ = g.Run(ctx) // with a canceled context, Run only closes the sockets
}

// TestUnderlayTargetResolvesToAPIServerOrLiteralIP also checks that "api-server" is an error until the API server's
// addresses are known.
func TestUnderlayTargetResolvesToAPIServerOrLiteralIP(t *testing.T) {
	if got, err := resolveUnderlayTarget(config.ReachesAPIServer, nil); err == nil || !strings.Contains(err.Error(), "underlay.reaches api-server") {
		t.Errorf("without known API servers: got %v, %v; want an error", got, err)
	}
	servers := kithtest.Addrs("192.0.2.1", "192.0.2.2")
	if got, err := resolveUnderlayTarget(config.ReachesAPIServer, servers); err != nil || !slices.Equal(got, servers) {
		t.Errorf("api-server: got %v, %v; want the API servers", got, err)
	}
	if got, err := resolveUnderlayTarget("192.0.2.7", servers); err != nil || !slices.Equal(got, kithtest.Addrs("192.0.2.7")) {
		t.Errorf("literal address: got %v, %v; want that address", got, err)
	}
}
