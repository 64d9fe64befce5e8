package node

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// ImportImagesAndExec waits for containerd, imports any new image archives, and then execs args, the kubelet's command
// line. Importing first keeps pods out of image pull backoff.
func ImportImagesAndExec(ctx context.Context, args []string) error {
	if err := waitContainerd(ctx); err != nil {
		return err
	}
	archives, err := filepath.Glob(ImageDir + "/*/*.tar")
	if err != nil {
		return err
	}
	for _, a := range archives {
		if err := importOnce(ctx, a); err != nil {
			return err
		}
	}
	path, err := exec.LookPath(args[0])
	if err != nil {
		return err
	}
	return unix.Exec(path, args, os.Environ())
}

func waitContainerd(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for exec.CommandContext(ctx, "ctr", "version").Run() != nil {
		if ctx.Err() != nil {
			return fmt.Errorf("containerd does not answer: %w", ctx.Err())
		}
		time.Sleep(100 * time.Millisecond)
	}
	return nil
}

// importOnce imports an image archive unless it was already imported with the same size and modification time.
// Comparing only names would miss a rebuilt image.
func importOnce(ctx context.Context, archive string) error {
	st, err := os.Stat(archive)
	if err != nil {
		return err
	}
	id := fmt.Sprintf("%d %d", st.Size(), st.ModTime().UnixNano())
	mark := filepath.Join("/var/lib/containerd", "imported-"+strings.ReplaceAll(strings.TrimPrefix(archive, "/"), "/", "-"))
	if known, err := os.ReadFile(mark); err == nil && string(known) == id {
		return nil
	}
	out, err := exec.CommandContext(ctx, "ctr", "-n", "k8s.io", "images", "import", archive).CombinedOutput()
	if err != nil {
		return fmt.Errorf("import %s: %w: %s", archive, err, out)
	}
	return os.WriteFile(mark, []byte(id), 0o600)
}
