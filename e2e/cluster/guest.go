package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/e2e/guest"
)

// MoveToGuest restarts a worker node inside a QEMU guest, where it runs the same services on the given kernel. Load the
// node's images first: afterwards, only the Kubernetes API, Disconnect, Reconnect and Down work on the node.
func (c *Cluster) MoveToGuest(ctx context.Context, name string, kernel guest.Kernel) error {
	return c.moveToGuest(ctx, name, kernel, func(n Node) ([]string, error) { return c.guestSystem(n).Prepare(ctx, kernel) })
}

// moveToGuest stops a node, and starts the QEMU command that prepare returns.
func (c *Cluster) moveToGuest(ctx context.Context, name string, kernel guest.Kernel, prepare func(Node) ([]string, error)) error {
	n, err := c.nodeByName(name)
	if err != nil {
		return err
	}
	if name == c.Members[0].Name {
		return fmt.Errorf("%s runs the control plane: move a worker", name)
	}
	config := c.nodeConfig(*n)
	config.Images = nil // the images are already imported, and importing them again takes minutes under emulation
	if err := errors.Join(c.stopNode(*n), os.Remove(config.PIDFile()), config.Save(filepath.Join(config.Dir, "node.json"))); err != nil {
		return err
	}
	args, err := prepare(*n)
	if err != nil {
		return err
	}
	console := filepath.Join(config.Dir, "log", "console.log")
	err = inNetns(c.underlayNetns(), func() (err error) {
		n.Process, err = spawn(console, args...)
		return err
	})
	if err := errors.Join(err, c.save()); err != nil {
		return err
	}
	// Retry until QEMU has created the tap device.
	if err := poll(ctx, time.Minute, func(context.Context) error { return c.setPort(name, portAttached) }); err != nil {
		return fmt.Errorf("attach the guest of %s (see %s): %w", name, console, err)
	}
	c.logProgress("%s boots %s", name, kernel.Package)
	return nil
}

func (c *Cluster) guestSystem(n Node) guest.System {
	script := []string{"ip netns add " + n.Name, "ip link set eth0 netns " + n.Name}
	script = slices.Concat(script, c.guestNetworkScript(n, "ip -n "+n.Name), c.guestNodeScript(n))
	return guest.System{
		Dir: filepath.Join(c.dir, "guests", n.Name), Script: strings.Join(script, "\n"), Tap: n.Name,
		Programs: []string{"nft", "conntrack", c.Set.Bin("runc")}, Dirs: []string{c.Set.Bin(), c.NodeDir(n.Name)},
	}
}

func (c *Cluster) guestNetworkScript(n Node, ipCommand string) (script []string) {
	ip := func(format string, args ...any) {
		script = append(script, ipCommand+" "+fmt.Sprintf(format, args...))
	}
	ip("link set lo up")
	ip("link set eth0 up")
	for _, p := range c.withPrefixLengths(n.Addresses) {
		if p.Addr().Is6() {
			ip("address add %s dev eth0 nodad", p)
		} else {
			ip("address add %s dev eth0", p)
		}
	}
	for _, gateway := range c.underlayAddrs(machineHostNumber) {
		ip("route add default via %s", gateway)
	}
	return script
}

func (c *Cluster) guestNodeScript(n Node) []string {
	return []string{
		// Lower the CPU weight of system.slice. At the default weight, the kubelet starves the pods on an emulated CPU.
		fmt.Sprintf("(until echo 40 >/sys/fs/cgroup/%s/system.slice/cpu.weight; do sleep 5; done 2>/dev/null) &", n.Name),
		shellQuote(c.Set.Bin("node")) + " start " + shellQuote(filepath.Join(c.NodeDir(n.Name), "node.json")),
	}
}

// SaveLogs replaces dir with a copy of every node's /var/log, which includes the logs of its pods.
func (c *Cluster) SaveLogs(ctx context.Context, dir string) error {
	errs := []error{os.RemoveAll(dir)}
	for _, n := range c.Members {
		from, to := filepath.Join(c.NodeDir(n.Name), "log"), filepath.Join(dir, n.Name)
		errs = append(errs, os.CopyFS(to, os.DirFS(from)))
		system := c.guestSystem(n)
		if _, err := os.Stat(system.Dir); err == nil {
			errs = append(errs, system.CopyOut(ctx, from, to))
		}
	}
	return errors.Join(errs...)
}
