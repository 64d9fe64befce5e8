package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

// LockName waits until no other caller holds a cluster's name, and holds the name until the returned file is closed or
// the process exits. dir is the parent of all cluster directories. The empty lock file stays there, because a waiting
// process may have opened it.
func LockName(ctx context.Context, dir, name string, progress io.Writer) (*os.File, error) {
	file, err := openNameLock(dir, name)
	if err != nil {
		return nil, err
	}
	// Poll, because a context cannot interrupt a blocking flock.
	if err = tryLock(file); errors.Is(err, unix.EWOULDBLOCK) {
		fmt.Fprintf(progress, "NOTICE: waiting for another process to finish with cluster %s\n", name)
	}
	for errors.Is(err, unix.EWOULDBLOCK) {
		select {
		case <-ctx.Done():
			err = ctx.Err()
		case <-time.After(time.Second):
			err = tryLock(file)
		}
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("lock the name of cluster %s: %w", name, err), file.Close())
	}
	return file, nil
}

// IfNameIsFree calls run while it holds a cluster's name. It does nothing if another caller holds the name.
func IfNameIsFree(dir, name string, run func() error) error {
	file, err := openNameLock(dir, name)
	if err != nil {
		return err
	}
	defer file.Close()
	err = tryLock(file)
	if errors.Is(err, unix.EWOULDBLOCK) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("lock the name of cluster %s: %w", name, err)
	}
	return run()
}

func openNameLock(dir, name string) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	return os.OpenFile(filepath.Join(dir, name+".lock"), os.O_CREATE|os.O_RDWR, 0o600)
}

func tryLock(file *os.File) error { return unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB) }

// claimName waits for the cluster's name, and creates the cluster's directory and state file. Down releases the name.
func (c *Cluster) claimName(ctx context.Context) (err error) {
	parent := filepath.Dir(c.dir)
	if old, err := Open(parent, c.Name, c.progress); err == nil && old.Owner == CurrentProcess() {
		return fmt.Errorf("cluster %s is up: this process uses it", c.Name) // waiting might never end
	}
	if c.nameLock, err = LockName(ctx, parent, c.Name, c.progress); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			c.releaseName()
		}
	}()
	if err := c.removeAbandoned(); err != nil {
		return err
	}
	if err := os.MkdirAll(c.imageDir(), 0o755); err != nil {
		return err
	}
	return c.save()
}

func (c *Cluster) releaseName() {
	if c.nameLock != nil {
		c.nameLock.Close()
	}
}
