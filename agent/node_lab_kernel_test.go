//go:build kernel

package agent

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/linux/checksum"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/nft"
)

const (
	plaintextMarker = "readable-marker"
	// Traffic between nodes is encrypted for echoPort, and unencrypted for exemptPort.
	echoPort, exemptPort = 8443, 6443
)

// nodeLab is two nodes that advertise encryptNodes and use strict reverse path filtering. Each runs an echo server on
// echoPort.
type nodeLab struct {
	*tunnelLab
	server, client *tunnelNode
}

// newNodeLab returns a lab in which the server node has encryption enabled. The client node has neither routing rules
// nor an nftables table, as after a reboot.
func newNodeLab(t *testing.T) nodeLab {
	tunnel := newTunnelLab(t, wireGuardMode(t))
	l := nodeLab{tunnel, tunnel.nodes[0], tunnel.nodes[1]}
	for i, n := range l.nodes {
		n.apiNode.InterfaceIPs = underlayAddrs(i + 1)
		n.apiNode.Addresses = underlayAddrs(i + 1)
		n.apiNode.NodeTraffic = overlay.FromAllNodes
		mustDo(t, "enable rp_filter", n.do(func() error {
			lo, err := netlink.LinkByName("lo")
			if err != nil {
				return err
			}
			return errors.Join(netlink.LinkSetUp(lo), os.WriteFile("/proc/sys/net/ipv4/conf/eth0/rp_filter", []byte("1"), 0))
		}))
		for _, addr := range n.apiNode.InterfaceIPs {
			l.startEchoServer(n.testNetns, netip.AddrPortFrom(addr, echoPort))
		}
	}
	l.enableEncryption(l.server)
	return l
}

func (l nodeLab) localSettings(n *tunnelNode) overlay.Local {
	keys, _ := n.keys.Public()
	first, err := n.device.FirstForeignRules()
	mustDo(l, "list rules", err)
	return overlay.Local{
		Name: n.apiNode.Name, Keys: keys, Devices: n.deviceNames, ListenPort: 51820, UnderlayMTU: tunnelUnderlayMTU, Keepalive: peerKeepalive,
		Routing: &overlay.Routing{
			EncryptNodes: n.apiNode.NodeTraffic != overlay.FromPods, EncryptPodsToNodes: true,
			ExemptPorts: []uint16{exemptPort}, GossipPort: 7950, FirstForeignRule: first,
		},
	}
}

func (l nodeLab) apiNodes() []overlay.Node { return []overlay.Node{l.server.apiNode, l.client.apiNode} }

// applyRoutes applies a node's routes and routing rules.
func (l nodeLab) applyRoutes(n *tunnelNode) {
	l.Helper()
	l.applyMesh(n, l.localSettings(n), nil)
}

func (l nodeLab) applyMesh(n *tunnelNode, local overlay.Local, paths map[string]overlay.Path) {
	l.Helper()
	n.mesh, _ = overlay.Compute(local, l.apiNodes(), []claim.Claim{l.server.claim(), l.client.claim()}, paths)
	l.restoreDeviceNames(n)
	l.waitUntil("the mesh is applied", func() bool {
		changed, err := n.applyPlan(l.Context(), n.mesh)
		return err == nil && !changed
	})
	l.renameDevices(n)
}

// restoreDeviceNames undoes renameDevices.
func (l nodeLab) restoreDeviceNames(n *tunnelNode) {
	l.Helper()
	mustDo(l, "restore the devices' names", n.do(func() error {
		for i, name := range n.deviceNames {
			if link, err := netlink.LinkByName(compile.Devices[i]); err != nil || name != compile.Devices[i] && netlink.LinkSetName(link, name) != nil {
				return errors.Join(errors.New(compile.Devices[i]), err)
			}
		}
		return nil
	}))
}

// enableEncryption configures a node's routes and nftables table for the mode that it advertises, as its agent would.
func (l nodeLab) enableEncryption(n *tunnelNode) {
	l.Helper()
	l.applyRoutes(n)
	l.loadNodeTable(n, compilerNetwork(n.apiNode.Name, l.apiNodes(), nil))
}

// loadNodeTable loads the table for network, with the rules that encrypt traffic to the routed node IPs.
func (l nodeLab) loadNodeTable(n *tunnelNode, network compile.Network) {
	l.Helper()
	addNodeTrafficExceptions(&network.Exceptions, l.localSettings(n), l.apiNodes(), n.mesh.RoutedNodeAddresses())
	network.Exceptions.NodeTraffic.HasConntrackLabels = true
	l.loadTable(n, network)
	mustDo(l, "set src_valid_mark", n.do(func() error { return n.device.EnableSrcValidMark(n.device.Interfaces(), n.apiNode.InterfaceIPs) }))
}

func (l nodeLab) loadTable(n *tunnelNode, network compile.Network) {
	l.Helper()
	mustDo(l, "load the table", n.loadRuleset(l.Context(), compiletest.Compile(compiletest.Input{
		Pods:        []identity.Pod{tunnelPod(n.apiNode.Name, "tunnel", n.attachment.Addresses...)},
		Namespaces:  []identity.Namespace{{Name: tunnelPodNamespace}},
		Attachments: []compile.Attachment{enforce.ConvertAttachment(n.attachment)},
		Network:     network,
	})))
}

// countedPackets sums the packet counters of a node's rules in the chains that match.
func (l nodeLab) countedPackets(n *tunnelNode, matches func(chain string) bool) (packets uint64) {
	all, err := nft.NewCounterReader(nft.Option{NamespaceFD: n.fd}).Read()
	mustDo(l, "read counters", err)
	for _, c := range all {
		if matches(c.Chain) {
			packets += c.Packets
		}
	}
	return packets
}

// startEchoServer echoes each TCP segment and UDP datagram, followed by a space and the client's address.
func (l nodeLab) startEchoServer(in *testNetns, at netip.AddrPort) {
	l.Helper()
	streams, datagrams := l.listenTCP(in, at), l.listenUDP(in, at)
	go func() {
		for conn, err := streams.Accept(); err == nil; conn, err = streams.Accept() {
			go func() {
				defer conn.Close()
				buffer := make([]byte, 100)
				for n, err := conn.Read(buffer); err == nil; n, err = conn.Read(buffer) {
					fmt.Fprintf(conn, "%s %s", buffer[:n], conn.RemoteAddr())
				}
			}()
		}
	}()
	go func() {
		buffer := make([]byte, 100)
		for n, from, err := datagrams.ReadFrom(buffer); err == nil; n, from, err = datagrams.ReadFrom(buffer) {
			_, _ = datagrams.WriteTo(fmt.Appendf(nil, "%s %s", buffer[:n], from), from)
		}
	}()
}

func (l nodeLab) listenTCP(in *testNetns, at netip.AddrPort) (listener *net.TCPListener) {
	l.Helper()
	mustDo(l, "listen", in.do(func() (err error) {
		listener, err = net.ListenTCP("tcp", net.TCPAddrFromAddrPort(at))
		return err
	}))
	l.Cleanup(func() { listener.Close() })
	return listener
}

func (l nodeLab) listenUDP(in *testNetns, at netip.AddrPort) (conn *net.UDPConn) {
	l.Helper()
	mustDo(l, "listen", in.do(func() (err error) {
		conn, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
		return err
	}))
	l.Cleanup(func() { conn.Close() })
	return conn
}

// dial connects from the given source port, or from an ephemeral port if it is zero.
func (l nodeLab) dial(from *testNetns, network string, port int, to netip.AddrPort) (conn net.Conn) {
	l.Helper()
	dialer := net.Dialer{Timeout: tunnelTimeout, LocalAddr: &net.TCPAddr{Port: port}}
	if network == "udp" {
		dialer.LocalAddr = &net.UDPAddr{Port: port}
	}
	mustDo(l, "connect", from.do(func() (err error) {
		conn, err = dialer.Dial(network, to.String())
		return err
	}))
	l.Cleanup(func() { conn.Close() })
	return conn
}

// requireEcho sends text until it is echoed, and returns the source address that the server saw.
func (l nodeLab) requireEcho(conn net.Conn, text string) (source netip.AddrPort) {
	l.Helper()
	_, datagrams := conn.(*net.UDPConn)
	reply, sent := make([]byte, 200), false
	l.waitUntil(fmt.Sprintf("%s %s echoes", conn.RemoteAddr().Network(), conn.RemoteAddr()), func() bool {
		if datagrams || !sent {
			_, _ = io.WriteString(conn, text)
		}
		sent = true
		_ = conn.SetReadDeadline(time.Now().Add(200 * time.Millisecond))
		n, _ := conn.Read(reply)
		seen, echoed := bytes.CutPrefix(reply[:n], []byte(text+" "))
		source, _ = netip.ParseAddrPort(string(seen))
		return echoed
	})
	return source
}

// connectAndEcho opens a TCP and a UDP connection to each address, and requires that each echoes text.
func (l nodeLab) connectAndEcho(from *testNetns, to []netip.Addr, text string) (all []net.Conn) {
	l.Helper()
	for _, addr := range to {
		for _, network := range []string{"tcp", "udp"} {
			all = append(all, l.dial(from, network, 0, netip.AddrPortFrom(addr, echoPort)))
			l.requireEcho(all[len(all)-1], text)
		}
	}
	return all
}

// startPlaintextCounter starts capturing on the underlay link. The returned function counts the packets containing
// plaintextMarker that were captured since its last call.
func (l nodeLab) startPlaintextCounter() func() int64 {
	l.Helper()
	fd := l.openUnderlayCapture(unix.ETH_P_ALL)
	l.Cleanup(func() { unix.Close(fd) })
	packet := make([]byte, 2048)
	return func() (seen int64) {
		for {
			n, _, err := unix.Recvfrom(fd, packet, unix.MSG_DONTWAIT)
			if err != nil {
				return seen
			}
			if bytes.Contains(packet[:n], []byte(plaintextMarker)) {
				seen++
			}
		}
	}
}

// addForeignChain adds a prerouting base chain with one rule, in a table that belongs to other software.
func (l nodeLab) addForeignChain(n *tunnelNode, kind nftables.ChainType, priority nftables.ChainPriority, exprs ...expr.Any) {
	l.Helper()
	conn, err := nftables.New(nftables.WithNetNSFd(n.fd))
	mustDo(l, "open nftables", err)
	table := conn.AddTable(&nftables.Table{Family: nftables.TableFamilyINet, Name: "other"})
	chain := conn.AddChain(&nftables.Chain{Table: table, Name: string(kind), Type: kind, Hooknum: nftables.ChainHookPrerouting, Priority: &priority})
	conn.AddRule(&nftables.Rule{Table: table, Chain: chain, Exprs: exprs})
	mustDo(l, "add a foreign rule", conn.Flush())
}

// addHostPorts adds DNAT from each address to the server's pod, as portmap does for a single port.
func (l nodeLab) addHostPorts(addresses []netip.Addr) {
	for i, addr := range addresses {
		family := []byte{unix.NFPROTO_IPV4, unix.NFPROTO_IPV6}[i]
		l.addForeignChain(l.server, nftables.ChainTypeNAT, -100,
			&expr.Meta{Key: expr.MetaKeyNFPROTO, Register: 1}, &expr.Cmp{Register: 1, Data: []byte{family}},
			&expr.Payload{Base: expr.PayloadBaseNetworkHeader, Offset: []uint32{16, 24}[i], Len: uint32(addr.BitLen() / 8), DestRegister: 1},
			&expr.Cmp{Register: 1, Data: addr.AsSlice()},
			&expr.Immediate{Register: 1, Data: l.server.attachment.Addresses[i].AsSlice()},
			&expr.NAT{Type: expr.NATTypeDestNAT, Family: uint32(family), RegAddrMin: 1})
	}
}

// overwriteMarks replaces the conntrack mark and the packet mark of every packet that the server receives.
func (l nodeLab) overwriteMarks(mark uint32) {
	l.addForeignChain(l.server, nftables.ChainTypeFilter, -150, &expr.Immediate{Register: 1, Data: binaryutil.NativeEndian.PutUint32(mark)},
		&expr.Ct{Key: expr.CtKeyMARK, Register: 1, SourceRegister: true}, &expr.Meta{Key: expr.MetaKeyMARK, Register: 1, SourceRegister: true})
}

func (l nodeLab) addAddresses(n *tunnelNode, device string, addresses []netip.Addr) {
	l.Helper()
	mustDo(l, "add addresses", n.forEachPrefix(hostPrefixes(addresses), func(p netip.Prefix) error {
		link, err := netlink.LinkByName(device)
		if err != nil {
			return err
		}
		return netlink.AddrAdd(link, &netlink.Addr{IPNet: ipNet(p), Flags: unix.IFA_F_NODAD})
	}))
}

func hostPrefixes(addresses []netip.Addr) (out []netip.Prefix) {
	for _, addr := range addresses {
		out = append(out, netip.PrefixFrom(addr, addr.BitLen()))
	}
	return out
}

// forgeCleartext sends a TCP or UDP packet from the client's node outside the tunnel. header is the transport header
// after the ports, with a zero checksum.
func (l nodeLab) forgeCleartext(protocol int, from, to netip.AddrPort, header []byte) {
	l.Helper()
	packet := slices.Concat(binaryutil.BigEndian.PutUint16(from.Port()), binaryutil.BigEndian.PutUint16(to.Port()), header)
	pseudo := slices.Concat(from.Addr().AsSlice(), to.Addr().AsSlice(), []byte{0, byte(protocol), 0, byte(len(packet))}, packet)
	copy(packet[map[int]int{unix.IPPROTO_TCP: 16, unix.IPPROTO_UDP: 6}[protocol]:], binaryutil.BigEndian.PutUint16(checksum.Of(pseudo)))
	family, address := unix.AF_INET6, unix.Sockaddr(&unix.SockaddrInet6{Addr: to.Addr().As16()})
	if to.Addr().Is4() {
		family, address = unix.AF_INET, &unix.SockaddrInet4{Addr: to.Addr().As4()}
	}
	before := l.countedPackets(l.server, compile.CountsCleartext)
	mustDo(l, "forge a packet", l.client.do(func() error {
		fd, err := unix.Socket(family, unix.SOCK_RAW|unix.SOCK_CLOEXEC, protocol)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		return errors.Join(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_MARK, overlay.UnderlayMark), unix.Sendto(fd, packet, 0, address))
	}))
	l.waitUntil("the forged packet is counted", func() bool { return l.countedPackets(l.server, compile.CountsCleartext) > before })
}
