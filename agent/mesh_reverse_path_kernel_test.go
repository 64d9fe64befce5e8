//go:build kernel

package agent

import (
	"io"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/agent/firewallcheck"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest/reversepathtest"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/overlay"
)

// underForms runs test once for each form, with the form installed on both nodes.
func (l nodeLab) underForms(t *testing.T, forms []reversepathtest.Check, test func(reversepathtest.Check)) {
	defer func() { l.TB = t }()
	for _, form := range forms {
		if !t.Run(form.Name, func(t *testing.T) {
			l.TB = t
			for _, n := range l.nodes {
				form.Install(t, n.fd)
			}
			test(form)
		}) {
			t.FailNow() // each further failure would wait for a timeout
		}
	}
}

func (l nodeLab) serveExemptPort() {
	for _, addr := range l.server.apiNode.InterfaceIPs {
		l.startEchoServer(l.server.testNetns, netip.AddrPortFrom(addr, exemptPort))
	}
}

// forgetNeighbors makes both nodes repeat ARP and neighbor discovery on the underlay.
func (l nodeLab) forgetNeighbors() {
	for _, n := range l.nodes {
		mustDo(l, "delete neighbors", n.do(func() error {
			link, err := netlink.LinkByName("eth0")
			if err != nil {
				return err
			}
			for _, addr := range slices.Concat(l.server.apiNode.InterfaceIPs, l.client.apiNode.InterfaceIPs) {
				_ = netlink.NeighDel(&netlink.Neigh{LinkIndex: link.Attrs().Index, IP: addr.AsSlice()}) // it may not exist
			}
			return nil
		}))
	}
}

func (l nodeLab) serverReversePathProblems() (found []agentapi.Problem) {
	network := compilerNetwork(l.server.apiNode.Name, l.apiNodes(), nil)
	addNodeTrafficExceptions(&network.Exceptions, l.localSettings(l.server), l.apiNodes(), l.server.mesh.RoutedNodeAddresses())
	mustDo(l, "search for checks", l.server.do(func() (err error) {
		found, err = new(firewallcheck.ReversePathDetector).Search(network)
		return err
	}))
	return found
}

// predictAtServer returns the last check that `kith why` makes on the server for a TCP connection from the client.
func (l nodeLab) predictAtServer(family int, port uint16) agentapi.Check {
	to := netip.AddrPortFrom(l.server.apiNode.InterfaceIPs[family], port)
	c := netwalk.Connection{Protocol: unix.IPPROTO_TCP, Source: l.client.apiNode.InterfaceIPs[family], Dialed: to, Target: to, Server: netwalk.Side{Local: true}}
	var checks []agentapi.Check
	_ = l.server.do(func() error { checks = netwalk.Walk(c); return nil })
	return checks[len(checks)-1]
}

// requireNodeTraffic requires that tunneled and exempt connections work, and that the server's diagnostics agree.
func (l nodeLab) requireNodeTraffic(reversepathtest.Check) {
	l.forgetNeighbors()
	readable := l.startPlaintextCounter()
	for _, from := range []*testNetns{l.client.testNetns, l.client.pod} {
		l.connectAndEcho(from, l.server.apiNode.InterfaceIPs, plaintextMarker)
		for _, addr := range l.server.apiNode.InterfaceIPs {
			l.requireEcho(l.dial(from, "tcp", 0, netip.AddrPortFrom(addr, exemptPort)), "exempt")
		}
	}
	if got := readable(); got > 0 {
		l.Errorf("got %d readable packets on the underlay, want none", got)
	}
	if got := l.serverReversePathProblems(); len(got) > 0 {
		l.Errorf("got problems %v, want none", got)
	}
	for family, addr := range l.server.apiNode.InterfaceIPs {
		for _, port := range []uint16{echoPort, exemptPort} {
			if got := l.predictAtServer(family, port); got.Result != agentapi.CheckPassed {
				l.Errorf("port %d of %s: got the prediction %v, want a pass", port, addr, got)
			}
		}
	}
}

//kith:guest
func TestNodeTrafficPassesReversePathChecks(t *testing.T) {
	l := newNodeLab(t)
	l.serveExemptPort()
	t.Run("rebooted client", func(t *testing.T) {
		l.underForms(t, reversepathtest.Compatible(), func(reversepathtest.Check) {
			l.connectAndEcho(l.client.testNetns, l.server.apiNode.InterfaceIPs, "before the agent runs")
		})
	})
	l.TB = t
	l.enableEncryption(l.client)
	t.Run("one site", func(t *testing.T) { l.underForms(t, reversepathtest.Compatible(), l.requireNodeTraffic) })

	l.TB = t
	l.server.apiNode.Hub = netip.AddrPortFrom(l.server.apiNode.InterfaceIPs[0], 51820).String()
	for _, n := range l.nodes {
		n.apiNode.Labels = map[string]string{overlay.SiteLabel: n.apiNode.Name}
	}
	l.enableEncryption(l.server)
	l.enableEncryption(l.client)
	if got := l.server.mesh.Fallbacks; !slices.ContainsFunc(got, func(f overlay.Fallback) bool { return f.Table == overlay.RemoteSiteTable }) {
		t.Fatalf("got fallback routes %v, want some to another site", got)
	}
	t.Run("two sites", func(t *testing.T) { l.underForms(t, reversepathtest.Compatible(), l.requireNodeTraffic) })
	l.TB = t
}

// TestConflictingReversePathChecksAreReported also compares the predictions of `kith why` with real connections.
func TestConflictingReversePathChecksAreReported(t *testing.T) {
	l := newNodeLab(t)
	l.serveExemptPort()
	l.enableEncryption(l.client)
	l.requireNodeTraffic(reversepathtest.Check{})
	l.underForms(t, reversepathtest.Conflicting(), func(form reversepathtest.Check) {
		if got := l.serverReversePathProblems(); len(got) == 0 || got[0].Severity != agentapi.SeverityError {
			l.Errorf("got problems %v, want an error", got)
		}
		if form.Forward {
			return
		}
		if got := l.predictAtServer(0, echoPort); got.Result == agentapi.CheckPassed {
			l.Errorf("tunneled IPv4: got the prediction %v, want no pass", got)
		}
		if got := l.predictAtServer(1, exemptPort); got.Result != agentapi.CheckFailed {
			l.Errorf("exempt IPv6: got the prediction %v, want a failure", got)
		}
		if l.client.do(func() error {
			_, err := net.DialTimeout("tcp", netip.AddrPortFrom(l.server.apiNode.InterfaceIPs[1], exemptPort).String(), 100*time.Millisecond)
			return err
		}) == nil {
			l.Error("exempt IPv6: got a connection, want the check to drop it")
		}
	})
}

// TestStrictRPFilterDropsCleartextOfTunneledConnection checks that the mark for other firewalls does not get injected
// packets past the rp_filter sysctl.
func TestStrictRPFilterDropsCleartextOfTunneledConnection(t *testing.T) {
	l := newNodeLab(t)
	l.applyRoutes(l.client)
	l.connectAndEcho(l.client.testNetns, l.server.apiNode.InterfaceIPs, "handshake")
	from, at := netip.AddrPortFrom(l.client.apiNode.InterfaceIPs[0], 20000), netip.AddrPortFrom(l.server.apiNode.InterfaceIPs[0], 9000)
	server, client := l.listenUDP(l.server.testNetns, at), l.dial(l.client.testNetns, "udp", int(from.Port()), at)
	_, _ = io.WriteString(client, "first")
	l.readUntil(server, "first")
	l.forgeCleartext(unix.IPPROTO_UDP, from, at, []byte{0, 8, 0, 0})
	_, _ = io.WriteString(client, "second")
	buffer := make([]byte, 100)
	if n, err := server.Read(buffer); string(buffer[:n]) != "second" {
		t.Errorf("got the datagram %q (error %v), want the one from the tunnel", buffer[:n], err)
	}
}

// splitLanes makes the server send on lane 1 while the client sends on lane 0, as in the middle of a key rotation. Both
// nodes adapt to their reverse path checks as their agents would, and the result has their warnings.
func (l nodeLab) splitLanes() (warnings []agentapi.Problem) {
	for lane, n := range []*tunnelNode{l.client, l.server} {
		network := compilerNetwork(n.apiNode.Name, l.apiNodes(), nil)
		var strict firewallcheck.ReversePathDetector
		mustDo(l, "search for checks", n.do(func() error {
			found, err := strict.Search(network)
			warnings = append(warnings, found...)
			return err
		}))
		local := l.localSettings(n)
		local.Routing.StrictReversePath = strict.Families()
		l.applyMesh(n, local, map[string]overlay.Path{l.client.apiNode.Name: {Lane: lane}, l.server.apiNode.Name: {Lane: lane}})
		strict.AddLaneMarks(&network)
		l.loadNodeTable(n, network)
	}
	return warnings
}

//kith:guest
func TestBothLanesPassReversePathChecks(t *testing.T) {
	l := newNodeLab(t)
	for _, addr := range l.server.attachment.Addresses {
		l.startEchoServer(l.server.pod, netip.AddrPortFrom(addr, echoPort))
	}
	l.underForms(t, reversepathtest.Compatible(), func(form reversepathtest.Check) {
		if got := l.splitLanes(); len(got) > 0 {
			l.Errorf("got warnings %v, want none", got)
		}
		l.connectAndEcho(l.client.pod, l.server.attachment.Addresses, "between pods")
		l.connectAndEcho(l.client.testNetns, l.server.apiNode.InterfaceIPs, "between nodes")
		if got := slices.ContainsFunc(l.server.mesh.Rules, func(r overlay.Rule) bool { return overlay.IsLaneTable(r.Table) }); got == form.Loose {
			l.Errorf("got routing rules for the lanes: %t, want %t", got, !form.Loose)
		}
	})
	l.TB = t
	l.underForms(t, reversepathtest.Conflicting(), func(reversepathtest.Check) {
		if got := l.splitLanes(); len(got) == 0 || got[0].Severity != agentapi.SeverityWarning {
			l.Errorf("got problems %v, want a warning", got)
		}
	})
}
