package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/e2e/node"
)

func (c *Cluster) startNodes(context.Context) error {
	for i := range c.Members {
		if err := c.startNode(&c.Members[i]); err != nil {
			return err
		}
	}
	return nil
}

func (c *Cluster) startNode(n *Node) error {
	config, err := c.writeNode(*n)
	if err != nil {
		return fmt.Errorf("files of %s: %w", n.Name, err)
	}
	return c.spawnNode(n, config)
}

func (c *Cluster) spawnNode(n *Node, config string) (err error) {
	log := c.logPath(*n, "node")
	if err := os.MkdirAll(filepath.Dir(log), 0o755); err != nil {
		return err
	}
	if n.Process, err = spawn(log, c.Set.Bin("node"), "start", config); err != nil {
		return fmt.Errorf("start %s: %w", n.Name, err)
	}
	return c.save()
}

// Kubectl runs kubectl against the cluster and returns its standard output.
func (c *Cluster) Kubectl(ctx context.Context, args ...string) (string, error) {
	return c.kubectl(ctx, "", args...)
}

// Apply runs kubectl apply on the given YAML.
func (c *Cluster) Apply(ctx context.Context, manifests string) error {
	_, err := c.kubectl(ctx, manifests, "apply", "-f", "-")
	return err
}

func (c *Cluster) kubectl(ctx context.Context, stdin string, args ...string) (string, error) {
	cmd := exec.CommandContext(ctx, c.Set.Bin("kubectl"), append([]string{"--kubeconfig", c.Kubeconfig()}, args...)...)
	if stdin != "" {
		cmd.Stdin = strings.NewReader(stdin)
	}
	out, err := commandOutput(cmd)
	if err != nil {
		return out, fmt.Errorf("kubectl %s: %w", strings.Join(args, " "), err)
	}
	return out, nil
}

// poll calls try until it succeeds, the timeout expires or the context is canceled.
func poll(ctx context.Context, timeout time.Duration, try func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for {
		err := try(ctx)
		if err == nil {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("waited %s: %w", timeout, err)
		case <-time.After(300 * time.Millisecond):
		}
	}
}

func (c *Cluster) waitAPI(ctx context.Context) error {
	return c.pollWhileStarting(ctx, func(ctx context.Context) error {
		_, err := c.Kubectl(ctx, "get", "--raw", "/readyz")
		return err
	})
}

func (c *Cluster) applyAddons(ctx context.Context) error {
	var b strings.Builder
	if err := c.renderTemplate(&b, "addons.yaml"); err != nil {
		return err
	}
	return poll(ctx, 2*time.Minute, func(ctx context.Context) error { return c.Apply(ctx, b.String()) })
}

func (c *Cluster) waitRegistered(ctx context.Context) error {
	return c.pollWhileStarting(ctx, func(ctx context.Context) error {
		out, err := c.Kubectl(ctx, "get", "nodes", "-o", "name")
		if err != nil {
			return err
		}
		if n := len(strings.Fields(out)); n != len(c.Members) {
			return fmt.Errorf("%d of %d nodes registered", n, len(c.Members))
		}
		return nil
	})
}

// WaitReady waits until all nodes and CoreDNS are ready.
func (c *Cluster) WaitReady(ctx context.Context) error {
	if _, err := c.Kubectl(ctx, "wait", "--for=condition=Ready", "node", "--all", "--timeout=600s"); err != nil {
		return err
	}
	c.logProgress("nodes ready")
	if _, err := c.Kubectl(ctx, "-n", "kube-system", "rollout", "status", "deployment/coredns", "--timeout=600s"); err != nil {
		return err
	}
	c.logProgress("CoreDNS ready")
	return nil
}

// LoadImageArchive imports an image archive into all nodes; nodes that start later import it too.
func (c *Cluster) LoadImageArchive(ctx context.Context, archive string) error {
	name := filepath.Base(archive)
	content, err := os.ReadFile(archive)
	if err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(c.imageDir(), name), content, 0o644); err != nil {
		return err
	}
	for _, n := range c.Members {
		cmd, err := c.NodeCommand(n.Name, "ctr", "-n", "k8s.io", "images", "import", filepath.Join(node.ImageDir, "1", name))
		if err != nil {
			return err
		}
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("import %s on %s: %w: %s", name, n.Name, err, out)
		}
	}
	return nil
}

// Install loads the image of Kith and applies its manifest, then waits until every node is ready.
func (c *Cluster) Install(ctx context.Context, imageArchive, manifest string) error {
	if err := c.LoadImageArchive(ctx, imageArchive); err != nil {
		return err
	}
	c.logProgress("image loaded")
	if _, err := c.Kubectl(ctx, "apply", "-f", manifest); err != nil {
		return err
	}
	if _, err := c.Kubectl(ctx, "-n", "kith-system", "rollout", "status", "daemonset/kith", "--timeout=600s"); err != nil {
		return err
	}
	c.logProgress("Kith ready")
	return c.WaitReady(ctx)
}

// InstallWithConfig is Install with settings added to a copy of the manifest. Each is one line of YAML, such as
// "flows: {history: true}".
func (c *Cluster) InstallWithConfig(ctx context.Context, imageArchive, manifest string, settings ...string) error {
	text, err := os.ReadFile(manifest)
	if err != nil {
		return err
	}
	before, after, found := strings.Cut(string(text), "#encryptNodes: false")
	if !found {
		return fmt.Errorf("%s does not list encryptNodes", manifest)
	}
	edited := filepath.Join(c.dir, "kith.yaml")
	if err := os.WriteFile(edited, []byte(before+strings.Join(settings, "\n    ")+after), 0o644); err != nil {
		return err
	}
	return c.Install(ctx, imageArchive, edited)
}

// PowerCycle kills all of a node's processes and recreates its network namespace. The node's files are
// kept.
func (c *Cluster) PowerCycle(name string) error {
	n, err := c.nodeByName(name)
	if err != nil {
		return err
	}
	if err := c.stopNode(*n); err != nil {
		return err
	}
	if err := c.attachNode(*n); err != nil {
		return fmt.Errorf("link of node %s: %w", name, err)
	}
	return c.startNode(n)
}

// Wipe powers a node off, and erases the state of its kubelet and of its CNI plugin. PowerCycle then boots it as a new
// machine with the same name, IPs and images.
func (c *Cluster) Wipe(name string) error {
	n, err := c.nodeByName(name)
	if err != nil {
		return err
	}
	if err := c.stopNode(*n); err != nil {
		return err
	}
	var errs []error
	for _, dir := range []string{"cni-bin", "cni-conf", "var/cni", "var/kith", "var/kith-install", "var/kubelet"} {
		errs = append(errs, os.RemoveAll(filepath.Join(c.NodeDir(name), dir)))
	}
	return errors.Join(errs...)
}

func (c *Cluster) stopNode(n Node) error {
	initProcess, _ := c.nodeInit(n.Name)
	if err := errors.Join(n.Process.kill(), initProcess.waitExit()); err != nil {
		return fmt.Errorf("stop %s: %w", n.Name, err)
	}
	if err := node.RemoveCgroups(n.Name); err != nil {
		return fmt.Errorf("stop %s: %w", n.Name, err)
	}
	// Delete the link explicitly, because the kernel tears down a namespace asynchronously.
	if err := errors.Join(c.removePort(n.Name), removeNetns(n.Name), removeNetns(n.routerNetns())); err != nil {
		return fmt.Errorf("network of %s: %w", n.Name, err)
	}
	return nil
}

// Down kills the cluster's processes and removes everything that Up created. It continues after errors.
func (c *Cluster) Down() error {
	// Order matters. An interrupted test may still be sending requests to the API server, which would follow the host's
	// default route once the host's link to the cluster is gone. So delete the kubeconfig first, and the link last,
	// after the slow removal of the nodes' files.
	failed := []error{os.RemoveAll(c.Kubeconfig())}
	for _, n := range c.Members {
		err := c.stopNode(n)
		if err == nil {
			err = c.unmountStateDisk(n.Name)
		}
		if err == nil {
			err = os.RemoveAll(c.NodeDir(n.Name))
		}
		failed = append(failed, err)
	}
	failed = append(failed, c.Host.kill(), removeLink(&netlink.Handle{}, c.rootLink()),
		removeNetns(c.outsideNetns()), removeNetns(c.underlayNetns()))
	if err := errors.Join(failed...); err != nil {
		return fmt.Errorf("take %s down: %w", c.Name, err)
	}
	defer c.releaseName()
	return os.RemoveAll(c.dir)
}
