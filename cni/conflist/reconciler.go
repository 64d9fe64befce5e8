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

// Reconciler keeps Kith's network configuration list up to date in the runtime's configuration directory, and reports
// other files that take precedence over the list.
type Reconciler struct {
	Log         *slog.Logger
	Dir, Socket string
	// Runtime returns the container runtime as the Node's status names it, and RuntimeChanged signals a new result.
	// Both may be nil. The list offers only CNI 1.0.0 to an unknown runtime.
	Runtime        func() string
	RuntimeChanged <-chan struct{}

	lastValidList []byte // used to restore chained plugins if the file is deleted or corrupted
	mu            sync.Mutex
	lastProblems  []agentapi.Problem
}

// Run writes the list, and reconciles it after each change of the directory or the runtime, until ctx is canceled.
func (r *Reconciler) Run(ctx context.Context) error {
	for warned := false; ctx.Err() == nil; {
		err := r.reconcileAndWait(ctx)
		if err == nil || ctx.Err() != nil {
			continue
		}
		// Fall back to polling, because busy nodes often exhaust fs.inotify.max_user_instances.
		if !warned {
			r.Log.Warn("cannot watch the CNI configuration directory; polling it instead", "directory", r.Dir, "error", err)
			warned = true
		}
		r.reconcile()
		task.Sleep(ctx, retryDelay)
	}
	return nil
}

// reconcileAndWait reconciles once and waits for the next change. It creates a new inotify watch on each call, so that
// it follows a recreated directory.
func (r *Reconciler) reconcileAndWait(ctx context.Context) error {
	if err := os.MkdirAll(r.Dir, 0o755); err != nil {
		return err
	}
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return fmt.Errorf("create inotify instance: %w", err)
	}
	events := os.NewFile(uintptr(fd), "inotify")
	defer func() { _ = events.Close() }()
	if _, err := unix.InotifyAddWatch(fd, r.Dir, unix.IN_CREATE|unix.IN_CLOSE_WRITE|unix.IN_DELETE|unix.IN_MOVE|unix.IN_MOVE_SELF); err != nil {
		return fmt.Errorf("add inotify watch: %w", err)
	}
	if !r.reconcile() {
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
	case <-r.RuntimeChanged:
	case <-ctx.Done():
	}
	task.Sleep(ctx, settleDelay)
	return err
}

func (r *Reconciler) reconcile() (ok bool) {
	listPath := filepath.Join(r.Dir, FileName)
	r.backUpIfInvalid(listPath)
	var runtime string
	if r.Runtime != nil {
		runtime = r.Runtime()
	}
	list, changed, errWrite := updateList(r.Dir, r.Socket, offeredVersions(runtime), r.lastValidList)
	if errWrite == nil {
		r.lastValidList = list
	}
	if changed {
		r.Log.Info("wrote CNI configuration", "file", listPath, "runtime", runtime)
	}
	paths, errList := shadowingFiles(r.Dir)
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
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range found {
		if !slices.Contains(r.lastProblems, p) {
			r.Log.Error("CNI configuration is not in effect", "code", p.Code, "problem", p.String())
		}
	}
	r.lastProblems = found
	return err == nil
}

// backUpIfInvalid copies the list at path to path.invalid if it is not a JSON object. The caller then overwrites the
// list, because an invalid list would make the Node NotReady.
func (r *Reconciler) backUpIfInvalid(path string) {
	data, err := readFile(path)
	if err != nil || len(data) == 0 || decodeObject(data) != nil {
		return
	}
	r.Log.Warn("CNI configuration is not a JSON object and will be replaced; check the copy for chained plugins to add again",
		"file", path, "copy", path+".invalid", "error", replaceFile(path+".invalid", data, 0o600))
}

// Problems returns the problems that the last reconciliation found.
func (r *Reconciler) Problems() []agentapi.Problem {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.lastProblems)
}
