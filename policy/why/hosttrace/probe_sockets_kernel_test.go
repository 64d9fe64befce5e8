//go:build kernel

package hosttrace

import (
	"net"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/policy/flow"
)

func TestProbeAnnouncesItsPortButNoneThatThePodUses(t *testing.T) {
	runInTestNode(t, "true", func(n Node) {
		pod, remote := netip.MustParseAddr("10.1.0.2"), newRemoteSockets()
		n.Sockets.Announce = func(notice []byte) { remote.Receive("n1", notice) }
		err := n.classifyAddr(n.Network(), pod).inNetworkNamespace(func() {
			for port := flow.FirstProbePort; port < 1<<16; port++ {
				used, err := net.ListenTCP("tcp4", &net.TCPAddr{Port: port})
				if err != nil {
					t.Error(err)
					return
				}
				t.Cleanup(func() { used.Close() })
			}
		})
		if err != nil {
			t.Fatal(err)
		}
		server, err := net.Listen("tcp4", "10.1.0.1:7000")
		if err != nil {
			t.Fatal(err)
		}
		defer server.Close()
		f := agentapi.Flow{Source: pod, Destination: netip.MustParseAddr("10.1.0.1"), Protocol: unix.IPPROTO_TCP, Port: 7000}
		if got := n.probe(t.Context(), f); got.Outcome != agentapi.ProbeConnected {
			t.Fatalf("got %v, want a connection", got)
		}
		conn, err := server.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if client := netip.MustParseAddrPort(conn.RemoteAddr().String()); !remote.IsProbe(client) || len(remote.openedAt) != 1 {
			t.Errorf("got the sockets %v, want only %s", remote.openedAt, client)
		}
	})
}
