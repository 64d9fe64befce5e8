package cluster

import (
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
)

// SecondInterface is the name of the nodes' interface on the network that AddSecondNetwork creates.
const SecondInterface = "eth1"

const secondBridge = "lan2"

// AddSecondNetwork connects the nodes to a second network that is unknown to the kubelets and the API server, and
// returns their IPs on it in node order. A node that restarts loses the interface.
func (c *Cluster) AddSecondNetwork() ([]netip.Addr, error) {
	lan, err := netlinkHandleIn(c.underlayNetns())
	if err != nil {
		return nil, err
	}
	defer lan.Close()
	bridge := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: secondBridge}}
	if err := lan.LinkAdd(bridge); err != nil {
		return nil, fmt.Errorf("second bridge: %w", err)
	}
	if err := lan.LinkSetUp(bridge); err != nil {
		return nil, fmt.Errorf("second bridge: %w", err)
	}
	var out []netip.Addr
	for i, n := range c.Members {
		address := netip.AddrFrom4([4]byte{10, 90, byte(c.Index), firstNodeHostNumber + byte(i)})
		if err := joinBridge(lan, bridge, n.Name, netip.PrefixFrom(address, 24)); err != nil {
			return out, fmt.Errorf("second link of node %s: %w", n.Name, err)
		}
		out = append(out, address)
	}
	return out, nil
}

// joinBridge gives a node its second interface.
func joinBridge(lan *netlink.Handle, bridge *netlink.Bridge, node string, address netip.Prefix) error {
	ns, err := netns.GetFromName(node)
	if err != nil {
		return err
	}
	defer ns.Close()
	port := &netlink.Veth{
		LinkAttrs: netlink.LinkAttrs{Name: secondBridgePort(node), MasterIndex: bridge.Attrs().Index},
		PeerName:  SecondInterface, PeerNamespace: netlink.NsFd(int(ns)),
	}
	if err := lan.LinkAdd(port); err != nil {
		return err
	}
	if err := lan.LinkSetUp(port); err != nil {
		return err
	}
	h, err := netlink.NewHandleAt(ns)
	if err != nil {
		return err
	}
	defer h.Close()
	link, err := h.LinkByName(SecondInterface)
	if err != nil {
		return err
	}
	return configureLink(h, link, []netip.Prefix{address})
}

func secondBridgePort(node string) string { return node + "-2" }

// RemoveSecondNetwork removes the network that AddSecondNetwork created.
func (c *Cluster) RemoveSecondNetwork() error {
	for _, n := range c.Members {
		if err := c.removePort(secondBridgePort(n.Name)); err != nil {
			return fmt.Errorf("second link of node %s: %w", n.Name, err)
		}
	}
	return c.removePort(secondBridge)
}
