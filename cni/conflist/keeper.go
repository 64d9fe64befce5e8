package conflist

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/internal/task"
)

const (
	// settleDelay is the wait after each inotify event. It gives another writer time to finish, and limits the rate of
	// rewrites if another program keeps deleting the file.
	settleDelay = 200 * time.Millisecond
	// retryDelay is the wait after an error, and the polling interval while inotify is unavailable.
	retryDelay = 5 * time.Second
)

// Keeper keeps Kith's network configuration list up to date in the runtime's configuration directory, and reports other
// files that take precedence over the list.
type Keeper struct {
	Log         *slog.Logger
	Dir, Socket string
	// Runtime returns the container runtime as the Node's status names it, and RuntimeChanged signals a new result.
	// Both may be nil. The list offers only CNI 1.0.0 to an unknown runtime.
	Runtime        func() string
	RuntimeChanged <-chan struct{}

	lastValidList []byte // used to restore chained plugins if the file is deleted or corrupted
	mu            sync.Mutex
	problems      []agentapi.Problem
}

// Run writes the list, and reconciles it after each change of the directory or the runtime, until ctx is canceled.
func (k *Keeper) Run(ctx context.Context) error {
	for warned := false; ctx.Err() == nil; {
		err := k.reconcileAndWait(ctx)
		if err == nil || ctx.Err() != nil {
			continue
		}
		// Fall back to polling, because busy nodes often exhaust fs.inotify.max_user_instances.
		if !warned {
			k.Log.Warn("cannot watch the CNI configuration directory; polling it instead", "directory", k.Dir, "error", err)
			warned = true
		}
		k.reconcile()
		task.Sleep(ctx, retryDelay)
	}
	return nil
}

// reconcileAndWait reconciles once and waits for the next change. It creates a new inotify watch on each call, so that
// it follows a recreated directory.
func (k *Keeper) reconcileAndWait(ctx context.Context) error {
	if err := os.MkdirAll(k.Dir, 0o755); err != nil {
		return err
	}
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return fmt.Errorf("create inotify instance: %w", err)
	}
	events := os.NewFile(uintptr(fd), "inotify")
	defer func() { _ = events.Close() }()
	if _, err := unix.InotifyAddWatch(fd, k.Dir, unix.IN_CREATE|unix.IN_CLOSE_WRITE|unix.IN_DELETE|unix.IN_MOVE|unix.IN_MOVE_SELF); err != nil {
		return fmt.Errorf("add inotify watch: %w", err)
	}
	if !k.reconcile() {
		task.Sleep(ctx, retryDelay)
		return nil
	}
	read := make(chan error, 1)
	go func() { // ends when events is closed
		_, err := events.Read(make([]byte, 4096))
		read <- err
	}()
	select {
	case err = <-read:
	case <-k.RuntimeChanged:
	case <-ctx.Done():
	}
	task.Sleep(ctx, settleDelay)
	return err
}

func (k *Keeper) reconcile() (ok bool) {
	listPath := filepath.Join(k.Dir, FileName)
	k.backUpIfInvalid(listPath)
	var runtime string
	if k.Runtime != nil {
		runtime = k.Runtime()
	}
	list, changed, errWrite := updateList(k.Dir, k.Socket, offeredVersions(runtime), k.lastValidList)
	if errWrite == nil {
		k.lastValidList = list
	}
	if changed {
		k.Log.Info("wrote CNI configuration", "file", listPath, "runtime", runtime)
	}
	paths, errList := shadowingFiles(k.Dir)
	var found []agentapi.Problem
	for _, path := range paths {
		found = append(found, problems.WithDefaults(agentapi.Problem{
			Code:   agentapi.CodeCNIConfigShadowed,
			Object: "file " + path,
			Detail: "sorts before " + FileName + " and does not delegate to Kith",
		}))
	}
	err := errors.Join(errWrite, errList)
	if err != nil {
		found = append(found, problems.WithDefaults(agentapi.Problem{
			Code: agentapi.CodeCNIConfigNotWritten, Object: "file " + listPath, Detail: err.Error(),
		}))
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, p := range found {
		if !slices.Contains(k.problems, p) {
			k.Log.Error("CNI configuration is not in effect", "code", p.Code, "problem", p.String())
		}
	}
	k.problems = found
	return err == nil
}

// backUpIfInvalid copies the list at path to path.invalid if it is not a JSON object. The caller then overwrites the
// list, because an invalid list would make the Node NotReady.
func (k *Keeper) backUpIfInvalid(path string) {
	data, err := readFile(path)
	if err != nil || len(data) == 0 || decodeObject(data) != nil {
		return
	}
	k.Log.Warn("CNI configuration is not a JSON object and will be replaced; check the copy for chained plugins to add again",
		"file", path, "copy", path+".invalid", "error", replaceFile(path+".invalid", data, 0o600))
}

// Diagnostics returns the problems that the last reconciliation found.
func (k *Keeper) Diagnostics() []agentapi.Problem {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Clone(k.problems)
}
