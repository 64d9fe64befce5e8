package cluster

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"
)

// errClusterIsUp is the error for a cluster that has no owner, or whose owner still runs.
var errClusterIsUp = errors.New("is up")

// RemoveAllAbandoned takes down every cluster whose owner has exited, as an interrupted or crashed test does. It leaves
// a cluster that is in use, and one without an owner. dir is the parent of all cluster directories.
func RemoveAllAbandoned(dir string, progress io.Writer) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	errs := []error{err}
	for _, entry := range entries {
		if !entry.IsDir() {
			continue
		}
		c := &Cluster{Spec: Spec{Name: entry.Name()}, dir: filepath.Join(dir, entry.Name()), progress: progress, startTime: time.Now()}
		if err := IfNameIsFree(dir, c.Name, c.removeAbandoned); !errors.Is(err, errClusterIsUp) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// removeAbandoned removes a cluster of the same name that a killed test left behind. It fails if that cluster is still
// in use.
func (c *Cluster) removeAbandoned() error {
	if _, err := os.Stat(c.dir); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	old, err := Open(filepath.Dir(c.dir), c.Name, c.progress)
	switch {
	case errors.Is(err, os.ErrNotExist):
		// No state file means that nothing is running: Down was interrupted while it was deleting files.
		return os.RemoveAll(c.dir)
	case err != nil:
		return fmt.Errorf("%s was left behind: %w", c.dir, err)
	case old.Owner == Process{}:
		return fmt.Errorf("cluster %s %w: take it down first (make cluster-down NAME=%s)", c.Name, errClusterIsUp, c.Name)
	case old.Owner.alive():
		return fmt.Errorf("cluster %s %w: process %d uses it", c.Name, errClusterIsUp, old.Owner.PID)
	}
	c.logProgress("taking down cluster %s, which process %d left behind", c.Name, old.Owner.PID)
	return old.Down()
}
