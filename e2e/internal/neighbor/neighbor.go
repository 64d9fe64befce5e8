// Package neighbor runs the real programs that share a node with Kith: host firewalls, network managers and Docker.
//
// A neighbor has its own root file system, which is unpacked from Debian packages and survives a reboot of the node. It
// shares the node's network, processes and cgroups, and ends with the node. It cannot load kernel modules, or write to
// /sys or to sysctls outside /proc/sys/net. Nothing is installed on the host.
package neighbor

import (
	"context"
	_ "embed"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/node"
)

// Release is the Debian release that a program comes from.
type Release string

const (
	Debian12 Release = "bookworm"
	Debian13 Release = "trixie"
)

// firewallGuide is the page of the manual whose commands set up a host firewall.
const firewallGuide = "docs/operations/firewalls.md"

//go:embed mount_root.sh
var mountRootScript string

// Neighbor is a program that runs on one node.
type Neighbor struct {
	Program Program
	Node    string

	cluster *fixture.Cluster
	recipe  recipe
}

// Start starts a program with its default configuration on the i-th node. A firewall also allows SSH, the API server
// and the kubelet, and is then set up with the commands of Kith's manual.
func Start(c *fixture.Cluster, i int, program Program, release Release) *Neighbor {
	c.T.Helper()
	n := &Neighbor{Program: program, Node: c.NodeName(i), cluster: c, recipe: program.recipe(c.Members[i].Addresses, c.MachineAddresses())}
	tree, err := unpack(c.T.Context(), c.Builder, release, n.recipe.packages)
	c.Must(err)
	c.Must(cloneTree(c.T.Context(), tree, filepath.Join(c.NodeDir(n.Node), "etc", string(program))))
	c.Must(n.mountRoot())
	n.MustRun(n.recipe.configure)
	c.Must(n.start())
	if n.isFirewall() {
		n.followManual()
	}
	return n
}

// isFirewall reports whether the program filters the node's incoming connections.
func (n *Neighbor) isFirewall() bool { return n.recipe.firewallCommand != "" }

// followManual runs each line of firewallGuide that starts with the firewall's command.
func (n *Neighbor) followManual() {
	page, err := os.ReadFile(filepath.Join(n.cluster.RepoRoot, firewallGuide))
	n.cluster.Must(err)
	var script strings.Builder
	inCode := false
	for line := range strings.Lines(string(page)) {
		switch {
		case strings.HasPrefix(line, "```"):
			inCode = !inCode
		case inCode && strings.HasPrefix(line, n.recipe.firewallCommand+" "):
			script.WriteString(line)
		}
	}
	if script.Len() == 0 {
		n.cluster.T.Fatalf("%s has no command for %s", firewallGuide, n.Program)
	}
	n.MustRun(script.String())
}

// Open makes a firewall allow ports such as "9100/tcp" permanently. It does nothing for other programs.
func (n *Neighbor) Open(ports ...string) {
	n.cluster.T.Helper()
	if n.isFirewall() {
		n.MustRun("set -- " + strings.Join(ports, " ") + "\n" + n.recipe.open)
	}
}

// Version returns the program's own description of its version.
func (n *Neighbor) Version() string { return strings.TrimSpace(n.MustRun(n.recipe.version)) }

// Reload makes the program apply its configuration again. It returns an error unless the program undoes a change that
// Reload made to the node beforehand, which shows that the program acts on the node.
func (n *Neighbor) Reload() error {
	if _, err := n.Run(n.recipe.reload); err != nil {
		return err
	}
	return n.await(n.recipe.reloaded + "\n" + n.recipe.ready)
}

// Stop turns a firewall off, and keeps its configuration. It does nothing for other programs.
func (n *Neighbor) Stop() error {
	_, err := n.Run(n.recipe.stop)
	return err
}

// Boot starts the program again after Stop, or after a reboot of its node.
func (n *Neighbor) Boot() error {
	if err := n.mountRoot(); err != nil {
		return err
	}
	return n.start()
}

func (n *Neighbor) start() error {
	if _, err := n.Run(n.recipe.start); err != nil {
		return err
	}
	return n.await(n.recipe.ready)
}

func (n *Neighbor) await(script string) error {
	return n.cluster.Poller.Until(context.Background(), func() error {
		_, err := n.Run(script)
		return err
	})
}

// pidFile is the node's file with the PID of the process that holds the neighbor's mount namespace.
func (n *Neighbor) pidFile() string { return "/run/neighbor-" + string(n.Program) + ".pid" }

func (n *Neighbor) mountRoot() error {
	root := filepath.Join(node.ConfigDir, string(n.Program))
	// A booting node sees the host's files until it has entered its own root, and it starts containerd only after that.
	err := n.cluster.Poller.Until(context.Background(), func() error {
		_, err := n.cluster.ExecOutput(n.Node, "test", "-d", root, "-a", "-d", "/run/containerd")
		return err
	})
	if err == nil {
		_, err = n.cluster.ExecOutput(n.Node, "unshare", "--mount", "--propagation=private", "sh", "-ec", mountRootScript, "-", root, n.pidFile(), node.BinDir)
	}
	if err != nil {
		return fmt.Errorf("mount the root of %s on %s: %w", n.Program, n.Node, err)
	}
	return nil
}

// Run runs a shell script in the neighbor's root file system, and returns its standard output. The script stops at the
// first command that fails. Any goroutine may call Run.
func (n *Neighbor) Run(script string) (string, error) {
	const enter = `read -r pid <"$1"
exec setpriv --bounding-set=-sys_module,-sys_time,-sys_boot,-mac_admin nsenter --target "$pid" --mount \
	/busybox/env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin:/busybox LC_ALL=C.UTF-8 /bin/sh -ec "$2"`
	out, err := n.cluster.ExecOutput(n.Node, "sh", "-ec", enter, "-", n.pidFile(), prelude+script)
	if err != nil {
		return out, fmt.Errorf("%s on %s: run %q: %w\n%s", n.Program, n.Node, script, err, out)
	}
	return out, nil
}

// MustRun is like Run, but fails the test that started the neighbor on an error.
func (n *Neighbor) MustRun(script string) string {
	n.cluster.T.Helper()
	out, err := n.Run(script)
	n.cluster.Must(err)
	return out
}
