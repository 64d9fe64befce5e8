package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/node"
)

// These remedies end the errors that a machine causes.
const (
	remedyUseContainer   = "use the docker run command in docs/install/demo.md"
	remedyUseOtherKernel = "reboot if the kernel was upgraded, or use a distribution's kernel; on WSL, run: wsl --update"
)

// requiredRuleset has the expressions without which kube-proxy or Kith cannot run.
const requiredRuleset = `table inet required {
	chain out {
		type nat hook postrouting priority srcnat
		ct state new numgen random mod 2 == 0 counter masquerade
		fib daddr type local snat ip to 192.0.2.1
	}
	chain in { type filter hook input priority filter; tcp dport 1 reject; }
}`

// CheckMachine builds a cluster's network and starts one node without Kubernetes, and then removes both. It takes about
// a second, and finds most obstacles on a machine before the long build. dir is the parent of all cluster directories.
func CheckMachine(ctx context.Context, dir string, builder *artifacts.Builder) (err error) {
	set, err := builder.ClusterSet(ctx, artifacts.MachineCheck)
	if err != nil {
		return err
	}
	spec := Spec{Name: fmt.Sprintf("r%d", os.Getpid()), Nodes: 1, Stack: IPv4, Owner: CurrentProcess()}
	c := &Cluster{Spec: spec, Set: set, dir: filepath.Join(dir, spec.Name), progress: io.Discard}
	if err := errors.Join(c.removeAbandoned(), os.MkdirAll(c.dir, 0o755)); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Down()) }()
	if err := c.makeNetwork(ctx); err != nil {
		return err
	}
	if err := c.checkKernel(); err != nil {
		return err
	}
	if err := c.startEmptyNode(ctx, &c.Members[0]); err != nil {
		return fmt.Errorf("%w\nA node needs overlayfs and writable cgroups: %s, or a virtual machine", err, remedyUseContainer)
	}
	return c.checkHostFirewall(ctx)
}

func (c *Cluster) checkKernel() error {
	for _, probe := range []struct{ feature, script string }{
		{"nftables expressions that kube-proxy and Kith need", "nft " + shellQuote(requiredRuleset)},
		{"/dev/net/tun, which wireguard-go needs", "ip tuntap add mode tun"},
	} {
		if err := runScript(c.Members[0].Name, probe.script); err != nil {
			return fmt.Errorf("%w\nThis machine lacks %s: %s", err, probe.feature, remedyUseOtherKernel)
		}
	}
	return nil
}

// startEmptyNode starts a node that runs only an HTTP server, on the API server's port, and waits until it listens.
func (c *Cluster) startEmptyNode(ctx context.Context, n *Node) error {
	config, path := c.nodeConfig(*n), filepath.Join(c.dir, "node.json")
	config.Services = []node.Service{{Name: "server", Args: []string{"node", "outside", fmt.Sprint(":", apiPort)}}}
	if err := config.Save(path); err != nil {
		return err
	}
	if err := c.spawnNode(n, path); err != nil {
		return err
	}
	return c.pollWhileStarting(ctx, func(ctx context.Context) error {
		return inNetns(n.Name, func() error { return c.dialAPIPort(ctx) })
	})
}

// checkHostFirewall connects to a port that is known to listen. The kernel completes the handshake, so a busy machine
// does not delay it.
func (c *Cluster) checkHostFirewall(ctx context.Context) error {
	if err := c.dialAPIPort(ctx); err != nil {
		return fmt.Errorf("%w\nA firewall or a VPN's kill switch blocks this machine from its cluster: allow %s, or %s", err, underlayRange4, remedyUseContainer)
	}
	return nil
}

func (c *Cluster) dialAPIPort(ctx context.Context) error {
	dialer := net.Dialer{Timeout: 10 * time.Second}
	conn, err := dialer.DialContext(ctx, "tcp", netip.AddrPortFrom(c.apiAddress(), apiPort).String())
	if err != nil {
		return err
	}
	return conn.Close()
}
