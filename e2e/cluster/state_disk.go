package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

const stateDiskBytes = 2 << 20

// stateDir is the host directory that a node mounts at /var/lib/kith.
func (c *Cluster) stateDir(node string) string { return filepath.Join(c.NodeDir(node), "var", "kith") }

func (c *Cluster) fillerPath(node string) string { return filepath.Join(c.stateDir(node), "filler") }

// mountStateDisks mounts a small tmpfs as each node's state directory. It mounts them on the host, so that their
// contents survive PowerCycle.
func (c *Cluster) mountStateDisks(context.Context) error {
	if !c.SmallStateDisks {
		return nil
	}
	for _, n := range c.Members {
		dir := c.stateDir(n.Name)
		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
		if err := unix.Mount("tmpfs", dir, "tmpfs", 0, fmt.Sprintf("size=%d,mode=755", stateDiskBytes)); err != nil {
			return fmt.Errorf("mount %s: %w", dir, err)
		}
	}
	return nil
}

func (c *Cluster) unmountStateDisk(node string) error {
	if !c.SmallStateDisks {
		return nil
	}
	// Up may have failed before it created or mounted the directory.
	if err := unix.Unmount(c.stateDir(node), unix.MNT_DETACH); err != nil && !errors.Is(err, unix.EINVAL) && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("unmount %s: %w", c.stateDir(node), err)
	}
	return nil
}

// FillStateDisk uses up the free space of a node's /var/lib/kith, and fails unless the kernel then reports ENOSPC.
func (c *Cluster) FillStateDisk(node string) error {
	if !c.SmallStateDisks {
		return fmt.Errorf("fill the disk of %s: the cluster was started without SmallStateDisks", node)
	}
	filler, err := os.OpenFile(c.fillerPath(node), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer filler.Close()
	if _, err := filler.Write(make([]byte, stateDiskBytes+1)); !errors.Is(err, unix.ENOSPC) {
		return fmt.Errorf("fill the disk of %s: got %v, want ENOSPC", node, err)
	}
	return nil
}

// FreeStateDisk releases the space that FillStateDisk took.
func (c *Cluster) FreeStateDisk(node string) error { return os.Remove(c.fillerPath(node)) }
