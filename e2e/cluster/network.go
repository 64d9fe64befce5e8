package cluster

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

const netnsDir = "/run/netns"

func (c *Cluster) underlayNetns() string { return c.Name + "-lan" }
func (c *Cluster) outsideNetns() string  { return c.Name + "-out" }
func (c *Cluster) rootLink() string      { return c.Name + "-root" }

const bridgeName = "lan"

// underlayPrefixes returns the prefixes of the node network, with the primary IP family first.
func (c *Cluster) underlayPrefixes() []netip.Prefix {
	v4, v6 := underlaySubnets(c.Index)
	if c.Stack == DualIPv6 {
		return []netip.Prefix{v6, v4}
	}
	return c.selectFamilies(v4, v6)
}

// underlayAddrs returns the IP of each family on the node network whose last byte is host.
func (c *Cluster) underlayAddrs(host byte) []netip.Addr {
	var out []netip.Addr
	for _, p := range c.underlayPrefixes() {
		out = append(out, hostAddr(p, host))
	}
	return out
}

// hostAddr returns the IP in a subnet whose last byte is host.
func hostAddr(subnet netip.Prefix, host byte) netip.Addr {
	b := subnet.Addr().AsSlice()
	b[len(b)-1] = host
	a, _ := netip.AddrFromSlice(b)
	return a
}

// These are the last bytes of IPs on the node network: of this machine, the first node, and the external host.
const (
	machineHostNumber   = 1
	firstNodeHostNumber = 11
	outsideHostNumber   = 200
)

// OutsideAddresses returns the IPs of the external host, which has no route to any pod.
func (c *Cluster) OutsideAddresses() []netip.Addr { return c.underlayAddrs(outsideHostNumber) }

// MachineAddresses returns this machine's IPs on the node network.
func (c *Cluster) MachineAddresses() []netip.Addr { return c.underlayAddrs(machineHostNumber) }

func (c *Cluster) makeNetwork(ctx context.Context) error {
	// Serialize clusters that start concurrently: chooseSubnet sees a subnet as used only once its route exists, so
	// two clusters could pick the same one.
	lock, err := os.Open(filepath.Dir(c.dir))
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		return fmt.Errorf("lock %s: %w", lock.Name(), err)
	}
	if err := c.chooseSubnet(); err != nil {
		return err
	}
	for i := range c.Nodes {
		c.Members = append(c.Members, c.newNode(i))
	}
	if err := c.save(); err != nil {
		return err
	}
	if err := newNetns(c.underlayNetns()); err != nil {
		return err
	}
	if err := c.makeBridge(); err != nil {
		return fmt.Errorf("create a bridge: %w: %s", err, remedyUseOtherKernel)
	}
	if err := c.attachRoot(); err != nil {
		return fmt.Errorf("link of this machine: %w", err)
	}
	for _, n := range c.Members {
		if err := c.attachNode(n); err != nil {
			return fmt.Errorf("link of node %s: %w", n.Name, err)
		}
	}
	if err := c.attachNetns(c.outsideNetns(), "out", c.underlayAddrs(outsideHostNumber)); err != nil {
		return fmt.Errorf("link of the outside host: %w", err)
	}
	return c.serveOutside()
}

func (c *Cluster) makeBridge() error {
	h, err := netlinkHandleIn(c.underlayNetns())
	if err != nil {
		return err
	}
	defer h.Close()
	bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: bridgeName}}
	if err := h.LinkAdd(bridge); err != nil {
		return err
	}
	if err := h.LinkSetUp(bridge); err != nil {
		return err
	}
	// The underlay bridge must forward frames without conntrack or filtering.
	return inNetns(c.underlayNetns(), func() error {
		for _, family := range []string{"iptables", "ip6tables", "arptables"} {
			err := os.WriteFile("/proc/sys/net/bridge/bridge-nf-call-"+family, []byte("0"), 0o644)
			if err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
		return nil
	})
}

// attachRoot connects this machine's root network namespace to the node network, so that kubectl reaches the API
// server. It seals the link before bringing it up, so that no packet passes unfiltered.
func (c *Cluster) attachRoot() error {
	lan, err := netns.GetFromName(c.underlayNetns())
	if err != nil {
		return err
	}
	defer lan.Close()
	veth := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: c.rootLink()}, PeerName: "root", PeerNamespace: netlink.NsFd(int(lan))}
	if err := netlink.LinkAdd(veth); err != nil {
		return err
	}
	if !c.Open {
		if err := c.seal(); err != nil {
			return err
		}
	}
	if err := c.setPort("root", portAttached); err != nil {
		return err
	}
	link, err := netlink.LinkByName(c.rootLink())
	if err != nil {
		return err
	}
	root := &netlink.Handle{}
	if err := configureLink(root, link, c.withPrefixLengths(c.underlayAddrs(machineHostNumber))); err != nil {
		return err
	}
	return c.checkRoutedTo(link)
}

// attachNetns creates a network namespace whose eth0 is connected to the bridge.
func (c *Cluster) attachNetns(namespace, port string, addresses []netip.Addr) error {
	if err := newNetns(namespace); err != nil {
		return err
	}
	lan, err := netlinkHandleIn(c.underlayNetns())
	if err != nil {
		return err
	}
	defer lan.Close()
	ns, err := netns.GetFromName(namespace)
	if err != nil {
		return err
	}
	defer ns.Close()
	veth := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: port}, PeerName: "eth0", PeerNamespace: netlink.NsFd(int(ns))}
	// Keep the MAC address across reboots, as hardware does. Neighbors would otherwise send to the old one for 45 seconds.
	veth.PeerHardwareAddr = net.HardwareAddr{2, 0x89, 0, 0, byte(c.Index), addresses[0].As16()[15]}
	if err := lan.LinkAdd(veth); err != nil {
		return err
	}
	if err := c.setPort(port, portAttached); err != nil {
		return err
	}
	h, err := netlink.NewHandleAt(ns)
	if err != nil {
		return err
	}
	defer h.Close()
	link, err := h.LinkByName("eth0")
	if err != nil {
		return err
	}
	if err := configureLink(h, link, c.withPrefixLengths(addresses)); err != nil {
		return err
	}
	return c.addDefaultRoutes(h, link)
}

func (c *Cluster) addDefaultRoutes(h *netlink.Handle, link netlink.Link) error {
	for _, gw := range c.underlayAddrs(machineHostNumber) {
		bits := gw.BitLen()
		route := &netlink.Route{LinkIndex: link.Attrs().Index, Gw: gw.AsSlice(),
			Dst: &net.IPNet{IP: make(net.IP, bits/8), Mask: net.CIDRMask(0, bits)}}
		if err := h.RouteAdd(route); err != nil {
			return fmt.Errorf("default route by %s: %w", gw, err)
		}
	}
	return nil
}

func (c *Cluster) withPrefixLengths(addresses []netip.Addr) []netip.Prefix {
	var out []netip.Prefix
	for _, p := range c.underlayPrefixes() {
		for _, a := range addresses {
			if p.Contains(a) {
				out = append(out, netip.PrefixFrom(a, p.Bits()))
			}
		}
	}
	return out
}

// configureLink adds IPs to a link and brings it up. It disables DAD, so IPv6 addresses are usable immediately.
func configureLink(h *netlink.Handle, link netlink.Link, prefixes []netip.Prefix) error {
	for _, p := range prefixes {
		addr := &netlink.Addr{IPNet: &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}}
		if p.Addr().Is6() {
			addr.Flags = unix.IFA_F_NODAD
		}
		if err := h.AddrAdd(link, addr); err != nil {
			return fmt.Errorf("add %s: %w", p, err)
		}
	}
	return h.LinkSetUp(link)
}

// portState is whether a link is attached to the bridge.
type portState string

const (
	portAttached portState = "attached"
	portDetached portState = "detached" // the link keeps its carrier, but its frames are dropped
)

func (c *Cluster) setPort(port string, state portState) error {
	h, err := netlinkHandleIn(c.underlayNetns())
	if err != nil {
		return err
	}
	defer h.Close()
	link, err := h.LinkByName(port)
	if err != nil {
		return fmt.Errorf("port %s: %w", port, err)
	}
	if state == portDetached {
		return h.LinkSetNoMaster(link)
	}
	bridge, err := h.LinkByName(bridgeName)
	if err != nil {
		return err
	}
	if err := h.LinkSetMaster(link, bridge); err != nil {
		return fmt.Errorf("port %s: %w", port, err)
	}
	return h.LinkSetUp(link)
}

// Disconnect detaches a node from the underlay. Its link stays up.
func (c *Cluster) Disconnect(node string) error { return c.setNodePort(node, portDetached) }

// Reconnect reverts Disconnect.
func (c *Cluster) Reconnect(node string) error { return c.setNodePort(node, portAttached) }

// BlockTunnels makes the node network drop WireGuard's UDP ports until UnblockTunnels is called. Unlike a rule on a
// node, the block survives a reboot.
func (c *Cluster) BlockTunnels() error {
	return c.runNftOnUnderlay("table bridge tunnels { chain forward { type filter hook forward priority 0; udp dport 51820-51821 drop; }; }")
}

// UnblockTunnels reverts BlockTunnels.
func (c *Cluster) UnblockTunnels() error { return c.runNftOnUnderlay("delete table bridge tunnels") }

func (c *Cluster) runNftOnUnderlay(nft string) error {
	_, err := commandOutput(exec.Command("nsenter", "--net="+filepath.Join(netnsDir, c.underlayNetns()), "--", "nft", nft))
	return err
}

func (c *Cluster) setNodePort(node string, state portState) error {
	if _, err := c.nodeByName(node); err != nil {
		return err
	}
	return c.setPort(node, state)
}

// removePort deletes a link in the underlay namespace, if it exists.
func (c *Cluster) removePort(name string) error {
	if _, err := os.Stat(filepath.Join(netnsDir, c.underlayNetns())); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	h, err := netlinkHandleIn(c.underlayNetns())
	if err != nil {
		return err
	}
	defer h.Close()
	return removeLink(h, name)
}

func removeLink(h *netlink.Handle, name string) error {
	link, err := h.LinkByName(name)
	if errors.As(err, &netlink.LinkNotFoundError{}) {
		return nil
	}
	if err != nil {
		return err
	}
	return h.LinkDel(link)
}
