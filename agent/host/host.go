// Package host runs the one-time tasks of package nodetask: it inspects a node before Kith is installed, and removes
// Kith or the previous CNI plugin from it.
//
// Invariants: inspection changes nothing that outlasts the process. Removal can be repeated, continues after an error,
// and leaves the pods of other plugins attached.
package host

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/nodetask"
)

// taskRunner holds the request, configuration and result of one task on the node.
type taskRunner struct {
	nodetask.Request
	cfg config.Config
	// root is the path of the node's root directory. Tests use a temporary directory.
	root   string
	result nodetask.Result
}

// Run runs a task in a pod that the CLI has created. ports returns the ports that an agent with a given configuration
// would use.
func Run(ctx context.Context, task nodetask.Task, ports func(config.Config) cni.ReservedPorts) error {
	n := &taskRunner{root: "/"}
	if err := json.Unmarshal([]byte(os.Getenv(nodetask.RequestVariable)), &n.Request); err != nil {
		return fmt.Errorf("read $%s, which kith preflight, kith migrate and kith uninstall set: %w", nodetask.RequestVariable, err)
	}
	var err error
	if n.cfg, err = config.Parse("kith.yaml", []byte(n.Config)); err != nil {
		return err
	}
	loopbackBinary, err := os.ReadFile("/loopback")
	if err != nil {
		return fmt.Errorf("read the image's loopback plugin: %w", err)
	}
	message, err := os.OpenFile("/dev/termination-log", os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	defer func() { _ = message.Close() }()
	// Chroot into the node's file system, so that its absolute symbolic links resolve and portmap finds the programs
	// that it runs.
	if err := errors.Join(unix.Chroot(nodetask.HostRoot), os.Chdir("/")); err != nil {
		return fmt.Errorf("enter the node's root directory at %s: %w", nodetask.HostRoot, err)
	}
	var result any = &n.result
	switch task {
	case nodetask.GatherFacts:
		result, err = n.factsPage(ports)
	case nodetask.Describe:
		result = n.describeAgent()
	case nodetask.Respond:
		return respond(ctx, n.Ports)
	case nodetask.ProbePeers:
		result = probePeers(ctx, n.Peers)
		err = ctx.Err() // an interrupted probe says nothing about the port
	case nodetask.Cleanup:
		err = n.cleanup(ctx, loopbackBinary)
	case nodetask.DetachPrevious:
		err = n.detachPreviousPlugin(ctx)
	case nodetask.RemovePrevious:
		err = n.removePreviousPlugin()
	default:
		err = fmt.Errorf("unknown task %q: use a CLI and an image of the same version", task)
	}
	if err != nil {
		return err
	}
	encoded, err := nodetask.EncodeMessage(result)
	if err == nil {
		_, err = message.Write(encoded)
	}
	return err
}

func (t *taskRunner) hostPath(elements ...string) string {
	return filepath.Join(append([]string{t.root}, elements...)...)
}

// addNote adds a message for the operator to the result. It skips duplicates, because a pod's termination message is
// limited to 4 KiB.
func (t *taskRunner) addNote(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(t.result.Notes, text) {
		t.result.Notes = append(t.result.Notes, text)
	}
}

// maxFileBytes limits the size of the configuration and cache files that a task reads.
const maxFileBytes = 1 << 20

func readLimitedFile(name string) ([]byte, error) {
	f, err := os.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0) // opening a FIFO must not block
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	data, err := io.ReadAll(io.LimitReader(f, maxFileBytes+1))
	if len(data) > maxFileBytes {
		return nil, fmt.Errorf("%s exceeds the limit of 1 MiB", name)
	}
	return data, err
}

// listMatching returns the paths of the entries of dir whose names match pattern. It returns nil if dir does not exist.
func listMatching(dir, pattern string) []string {
	entries, _ := os.ReadDir(dir)
	var paths []string
	for _, e := range entries {
		if ok, _ := filepath.Match(pattern, e.Name()); ok {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	return paths
}

func removeFiles(paths ...string) (failed error) {
	for _, path := range paths {
		failed = errors.Join(failed, os.RemoveAll(path))
	}
	return failed
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}
