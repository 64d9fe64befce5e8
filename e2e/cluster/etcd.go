package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// etcdData and etcdSnapshot are directories on the control plane node.
	etcdData, etcdSnapshot = "/var/lib/etcd/member", "/var/lib/etcd/snapshot"
	// revisionsAfterSnapshot is the number of revisions that SnapshotEtcd adds. An idle test cluster writes fewer in
	// several minutes, so a restored etcd does not catch up during a test.
	revisionsAfterSnapshot = 3000
)

// SnapshotEtcd saves etcd's data for RestoreEtcd. It then advances etcd's revision, as the hours after a backup would.
// A watch that receives any later event is therefore far ahead of the restored API server.
func (c *Cluster) SnapshotEtcd() error {
	controlPlane := c.Members[0].Name
	if err := c.Signal(controlPlane, "etcd", unix.SIGSTOP); err != nil {
		return fmt.Errorf("snapshot etcd: %w", err)
	}
	if err := errors.Join(c.replaceOnControlPlane(etcdSnapshot, etcdData), c.Signal(controlPlane, "etcd", unix.SIGCONT)); err != nil {
		return fmt.Errorf("snapshot etcd: %w", err)
	}
	// curl sends one request for each number in the brackets. The key is "lab" in base64.
	_, err := c.ExecOutput(controlPlane, "curl", "--silent", "--show-error", "--fail", "--fail-early", "--parallel", "--noproxy", "*", "--max-time", "120",
		"--data", `{"key":"bGFi"}`, fmt.Sprintf("http://127.0.0.1:2379/v3/kv/put?[1-%d]", revisionsAfterSnapshot))
	if err != nil {
		return fmt.Errorf("advance etcd's revision: %w", err)
	}
	return nil
}

// RestoreEtcd returns etcd to the last snapshot without a revision bump, and restarts all Kubernetes components. Pods
// keep running, and so do Kith's agents. It returns once the API server is ready.
func (c *Cluster) RestoreEtcd(ctx context.Context) error {
	if _, err := c.ExecOutput(c.Members[0].Name, "test", "-d", etcdSnapshot); err != nil {
		return fmt.Errorf("restore etcd: take a snapshot first: %v", err)
	}
	err := c.signalKubernetes(unix.SIGSTOP)
	if err == nil {
		err = c.replaceOnControlPlane(etcdData, etcdSnapshot)
	}
	// Each node's init process starts the killed components again.
	if err := errors.Join(err, c.signalKubernetes(unix.SIGKILL)); err != nil {
		return fmt.Errorf("restore etcd: %w", err)
	}
	return poll(ctx, 5*time.Minute, func(ctx context.Context) error {
		_, err := c.Kubectl(ctx, "get", "--raw", "/readyz")
		return err
	})
}

func (c *Cluster) replaceOnControlPlane(dir, source string) error {
	_, err := c.ExecOutput(c.Members[0].Name, "sh", "-ec", fmt.Sprintf("rm -rf %[1]s; cp -a %[2]s %[1]s", dir, source))
	return err
}

// signalKubernetes sends a signal to etcd and to the Kubernetes components of all nodes.
func (c *Cluster) signalKubernetes(signal unix.Signal) (err error) {
	// The kernel truncates the name of kube-controller-manager to 15 bytes.
	for _, program := range []string{"etcd", "kube-apiserver", "kube-controller", "kube-scheduler"} {
		err = errors.Join(err, c.Signal(c.Members[0].Name, program, signal))
	}
	for _, n := range c.Members {
		err = errors.Join(err, c.Signal(n.Name, "kubelet", signal), c.Signal(n.Name, "kube-proxy", signal))
	}
	return err
}
