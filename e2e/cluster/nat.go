package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"path/filepath"
	"strings"
)

// Topology is how the nodes are connected.
type Topology string

// NAT is how a site's router chooses public ports.
type NAT string

const (
	Flat Topology = "flat"
	// Sites simulates nodes behind NAT, with the underlay as the public network. The first and the fourth node are
	// directly on the underlay, and act as relay hubs. Every other node is a site behind its own router: the third node
	// behind Symmetric NAT, the rest behind PortPreserving NAT.
	Sites Topology = "nat"

	PortPreserving NAT = "port-preserving"
	Symmetric      NAT = "symmetric"
)

// privateRange contains the networks of all sites.
const privateRange = "192.168.0.0/16"

func (t Topology) validate(stack Stack) error {
	switch {
	case t != "" && t != Flat && t != Sites:
		return fmt.Errorf("topology %q: want %s or %s", t, Flat, Sites)
	case t == Sites && stack != IPv4:
		return fmt.Errorf("topology %s needs the stack %s", t, IPv4)
	}
	return nil
}

func (c *Cluster) newNode(i int) Node {
	n := Node{Name: fmt.Sprintf("%s-n%d", c.Name, i+1), Addresses: c.underlayAddrs(firstNodeHostNumber + byte(i))}
	if c.Topology != Sites || i == 0 || i == 3 {
		return n
	}
	n.Addresses, n.NAT = []netip.Addr{netip.AddrFrom4([4]byte{192, 168, firstNodeHostNumber + byte(i), 2})}, PortPreserving
	if i == 2 {
		n.NAT = Symmetric
	}
	return n
}

func (n Node) routerNetns() string { return n.Name + "-nat" }

// routerHost returns the last byte of the underlay IP of the node's NAT router.
func (n Node) routerHost() byte { return n.Addresses[0].As4()[2] }

// attachNode connects a node to the underlay, directly or through a NAT router. In the Sites topology, it also makes
// sure that packets for another site's private address fail, instead of following the default route to this machine.
func (c *Cluster) attachNode(n Node) error {
	if n.NAT == "" {
		err := c.attachNetns(n.Name, n.Name, n.Addresses)
		if err == nil && c.Topology == Sites {
			err = runScript(n.Name, "ip route add unreachable "+privateRange)
		}
		return err
	}
	if err := errors.Join(c.attachNetns(n.routerNetns(), n.Name, c.underlayAddrs(n.routerHost())), newNetns(n.Name)); err != nil {
		return err
	}
	gateway, flags := n.Addresses[0].Prev(), ""
	if n.NAT == Symmetric {
		flags = "fully-random"
	}
	return errors.Join(
		runScript(n.routerNetns(), "ip route del default", "ip link add lan type veth peer name eth0 netns "+n.Name,
			fmt.Sprintf("ip address add %s/24 dev lan", gateway), "ip link set lan up", "echo 1 >/proc/sys/net/ipv4/ip_forward",
			`nft 'table ip router {
				chain out { type nat hook postrouting priority srcnat; oifname eth0 masquerade `+flags+`; }
				chain in { type filter hook input priority filter; iifname eth0 ct state != established drop; }
				chain through { type filter hook forward priority filter; iifname eth0 ct state new,invalid drop; }
			}'`),
		runScript(n.Name, fmt.Sprintf("ip address add %s/24 dev eth0", n.Addresses[0]), "ip link set eth0 up", "ip route add default via "+gateway.String()))
}

// runScript runs shell commands in a network namespace, and stops at the first failure.
func runScript(namespace string, commands ...string) error {
	_, err := commandOutput(exec.Command("nsenter", "--net="+filepath.Join(netnsDir, namespace), "sh", "-ec", strings.Join(commands, "\n")))
	return err
}

func (c *Cluster) annotateHubs(ctx context.Context) error {
	for _, n := range c.Members {
		if c.Topology != Sites || n.NAT != "" {
			continue
		}
		if _, err := c.Kubectl(ctx, "annotate", "node", n.Name, "mesh.kith.network/endpoint="+n.Addresses[0].String()); err != nil {
			return err
		}
	}
	return nil
}

// FlushNAT deletes all NAT mappings on the router of a node's site.
func (c *Cluster) FlushNAT(node string) error {
	n, err := c.nodeByName(node)
	if err != nil {
		return err
	}
	return runScript(n.routerNetns(), "conntrack -F")
}

// RenumberNAT gives the router of a node's site a new public IP, and deletes its NAT mappings.
func (c *Cluster) RenumberNAT(node string) error {
	n, err := c.nodeByName(node)
	if err != nil {
		return err
	}
	// added to the last byte of the router's IP; avoids the other nodes and, for up to 69 nodes, the external host
	const offset = 120
	public := c.withPrefixLengths(c.underlayAddrs(n.routerHost() + offset))[0]
	return runScript(n.routerNetns(), "ip -4 address flush dev eth0", fmt.Sprintf("ip address add %s dev eth0", public), "conntrack -F")
}
