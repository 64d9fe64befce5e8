package cluster

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

const proxyConfigFile = "kube-proxy.yaml"

// SetProxy restarts kube-proxy on every node in the given mode. It waits until the Service rules of that mode exist,
// and those of the other mode are removed.
func (c *Cluster) SetProxy(ctx context.Context, mode Proxy) error {
	if err := mode.validate(); err != nil {
		return err
	}
	c.Proxy = mode
	if err := c.save(); err != nil {
		return err
	}
	for _, n := range c.Members {
		if err := c.writeProxyConfig(n.Name, mode); err != nil {
			return err
		}
		// Finding no process is fine: kube-proxy watches its configuration file, so it may have exited already.
		pids, err := c.Processes(n.Name, "kube-proxy")
		if err != nil {
			return err
		}
		for _, pid := range pids {
			if err := unix.Kill(pid, unix.SIGKILL); err != nil && err != unix.ESRCH {
				return fmt.Errorf("end kube-proxy of %s: %w", n.Name, err)
			}
		}
	}
	for _, n := range c.Members {
		if err := c.awaitProxy(ctx, n.Name, mode); err != nil {
			return fmt.Errorf("kube-proxy of %s by %s: %w", n.Name, mode, err)
		}
	}
	c.logProgress("kube-proxy by %s", mode)
	return nil
}

func (c *Cluster) writeProxyConfig(node string, mode Proxy) error {
	withMode := *c
	withMode.Proxy = mode
	var b strings.Builder
	if err := withMode.renderTemplate(&b, proxyConfigFile); err != nil {
		return err
	}
	return os.WriteFile(filepath.Join(c.NodeDir(node), "etc", proxyConfigFile), []byte(b.String()), 0o644)
}

// awaitProxy waits until a node has kube-proxy's rules for the given mode, and none for the other mode.
func (c *Cluster) awaitProxy(ctx context.Context, node string, mode Proxy) error {
	return poll(ctx, 2*time.Minute, func(context.Context) error {
		current, err := c.ExecOutput(node, "curl", "-sS", "-m", "5", "http://127.0.0.1:10249/proxyMode")
		if err != nil {
			return err
		}
		if current != string(mode) {
			return fmt.Errorf("it runs by %q", current)
		}
		rules, err := c.ExecOutput(node, "nft", "list", "chains")
		if err != nil {
			return err
		}
		for text, rulesMode := range map[string]Proxy{"table ip kube-proxy ": NFTables, "chain KUBE-SVC-": IPTables} {
			if present := strings.Contains(rules, text); present != (rulesMode == mode) {
				return fmt.Errorf("rules by %s: %v", rulesMode, present)
			}
		}
		return nil
	})
}
