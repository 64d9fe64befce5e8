// Package server serves CNI operations to the plugin, over HTTP on a Unix socket.
//
// A request is POST /cni/<lowercase operation> with a JSON cni.Call. A successful reply has status 200, with the CNI
// result for ADD. Any other status comes with a JSON CNI error.
//
// Invariants:
//   - Operations on one container never overlap, and none runs while TryLock locks it. GC runs exclusively.
//   - An operation is canceled, and an ADD rolled back, if its client disconnects or it times out.
//   - DELs that the plugin recorded while the agent was down are completed before any request is served. The server
//     also checks for them periodically.
//   - Only root can access the socket.
//
// Out of scope: the operations themselves (package cni), and the agent's readiness.
package server

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/containernetworking/cni/pkg/types"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/task"
)

const (
	maxBodyBytes = 4 << 20
	// DefaultTimeout is the default timeout of an operation. It is long because ADD waits for the pod's policies.
	DefaultTimeout     = 60 * time.Second
	pendingDelInterval = 30 * time.Second
	shutdownTimeout    = 5 * time.Second
)

// Pending holds the DELs that the plugin recorded while the agent was down.
type Pending interface {
	List() ([]cni.Key, error)
	Has(cni.Key) bool
	Remove(cni.Key) error
}

// Options configures a Server.
type Options struct {
	Deps    cni.Deps
	Pending Pending
	Log     *slog.Logger
	// LegacyHostPorts, if not nil, returns the IDs of a network's containers that have host ports in iptables-legacy.
	LegacyHostPorts func(network string) []string
	// Timeout is the timeout of each operation. Zero means DefaultTimeout.
	Timeout time.Duration
	// OnUnlock, if not nil, is called after each ADD, DEL, CHECK and GC has released its lock.
	OnUnlock func()
	// OnOperation, if not nil, is called after each operation with its duration and error.
	OnOperation func(cni.Command, time.Duration, error)
	// OnStep, if not nil, is called after each step of an ADD with the step's duration.
	OnStep func(cni.Step, time.Duration)
	// OnAdd, if not nil, is called when an ADD starts, and returns a function that is called with the ADD's result. If
	// an ADD succeeds in the agent but then fails in the plugin, both functions are called a second time, with the
	// plugin's error.
	OnAdd func(cni.Pod) (finished func(error))
	// Started, if not nil, is closed when the agent has started. Every ADD waits for it. Rejecting an early ADD instead
	// would be slower, because the kubelet retries only after 10 to 15 seconds.
	Started <-chan struct{}
}

// Server is the agent's HTTP server for CNI operations.
type Server struct {
	Options
	mux   *http.ServeMux
	locks *operationLocks
}

// New returns a Server, which is idle until Serve is called.
func New(o Options) *Server {
	o.Timeout = cmp.Or(o.Timeout, DefaultTimeout)
	if o.OnUnlock == nil {
		o.OnUnlock = func() {}
	}
	if o.OnOperation == nil {
		o.OnOperation = func(cni.Command, time.Duration, error) {}
	}
	if o.OnAdd == nil {
		o.OnAdd = func(cni.Pod) func(error) { return func(error) {} }
	}
	s := &Server{Options: o, mux: http.NewServeMux(), locks: newOperationLocks(o.OnUnlock)}
	s.handleOperation("add", cni.CommandAdd, s.add)
	s.handleOperation("del", cni.CommandDel, s.del)
	s.handleOperation("check", cni.CommandCheck, s.check)
	s.handleOperation("gc", cni.CommandGC, s.gc)
	s.handleOperation("status", cni.CommandStatus, s.status)
	return s
}

// Handle mounts another handler on the same socket. It must be called before Serve.
func (s *Server) Handle(pattern string, h http.Handler) { s.mux.Handle(pattern, h) }

// TryLock blocks operations on an attachment's container until release is called. It returns false if the container is
// locked or a DEL is pending.
func (s *Server) TryLock(k cni.Key) (release func(), free bool) {
	release, free = s.locks.tryLockContainer(k.ContainerID)
	if free && s.Pending.Has(k) {
		release()
		return nil, false
	}
	return release, free
}

// Listen creates the Unix socket, in a directory that only root can access. It replaces a stale socket, and fails if
// another process is listening.
func Listen(path string) (net.Listener, error) {
	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create socket directory: %w", err)
	}
	if err := os.Chmod(dir, 0o700); err != nil {
		return nil, fmt.Errorf("restrict permissions of the socket directory: %w", err)
	}
	conn, err := net.DialTimeout("unix", path, time.Second)
	if err == nil {
		return nil, errors.Join(fmt.Errorf("listen on %s: another agent serves it", path), conn.Close())
	}
	if errors.Is(err, syscall.ECONNREFUSED) {
		if err := os.Remove(path); err != nil {
			return nil, fmt.Errorf("remove stale socket: %w", err)
		}
	}
	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("listen on %s: %w", path, err)
	}
	if err := os.Chmod(path, 0o600); err != nil {
		return nil, errors.Join(fmt.Errorf("restrict permissions of the socket: %w", err), l.Close())
	}
	return l, nil
}

// Serve completes pending DELs, and then serves requests until ctx is canceled. It closes the listener.
func (s *Server) Serve(ctx context.Context, l net.Listener) error {
	// No DEL can be missed here, because the listener is already open. A plugin that failed to connect earlier has
	// recorded its DEL on disk by now, and later connections wait in the listen backlog.
	s.finishPendingDels(ctx)
	srv := &http.Server{
		Handler:           s.mux,
		ReadHeaderTimeout: 5 * time.Second,
		BaseContext:       func(net.Listener) context.Context { return ctx },
		ErrorLog:          slog.NewLogLogger(s.Log.Handler(), slog.LevelError),
	}
	done := make(chan error, 1)
	go func() { done <- srv.Serve(l) }()
	for {
		select {
		case err := <-done:
			return fmt.Errorf("serve %s: %w", l.Addr(), err)
		case <-task.AfterAligned(pendingDelInterval):
			s.finishPendingDels(ctx)
		case <-ctx.Done():
			return shutDown(srv)
		}
	}
}

// shutDown stops srv. It waits up to shutdownTimeout for running operations, whose contexts are already canceled, to
// roll back.
func shutDown(srv *http.Server) error {
	ctx, cancel := context.WithTimeout(context.Background(), shutdownTimeout)
	defer cancel()
	if err := srv.Shutdown(ctx); err != nil {
		return errors.Join(fmt.Errorf("shut down: %w", err), srv.Close())
	}
	return nil
}

func (s *Server) finishPendingDels(ctx context.Context) {
	keys, err := s.Pending.List()
	if err != nil {
		s.Log.Error("failed to list pending DELs", "error", err)
	}
	for _, k := range keys {
		err := s.finishPendingDel(ctx, k)
		if ctx.Err() != nil {
			return
		}
		if err != nil {
			s.Log.Error("pending DEL failed; it will be tried again", "attachment", k.String(), "error", err)
			continue
		}
		s.Log.Info("pending DEL finished", "attachment", k.String())
	}
}

func (s *Server) finishPendingDel(ctx context.Context, k cni.Key) error {
	ctx, cancel := context.WithTimeout(ctx, s.Timeout)
	defer cancel()
	unlock, err := s.locks.lockContainer(ctx, k.ContainerID)
	if err != nil {
		return err
	}
	defer unlock()
	// An ADD or DEL may have completed the pending DEL while this call waited for the lock.
	if !s.Pending.Has(k) {
		return nil
	}
	if err := cni.Del(ctx, s.Deps, k); err != nil {
		return err
	}
	return s.Pending.Remove(k)
}

func (s *Server) handleOperation(name string, command cni.Command, do func(context.Context, cni.Request) (any, error)) {
	s.mux.HandleFunc("POST /cni/"+name, func(w http.ResponseWriter, r *http.Request) {
		start := time.Now()
		ctx, cancel := context.WithTimeout(r.Context(), s.Timeout)
		defer cancel()
		req, err := parseRequest(http.MaxBytesReader(w, r.Body, maxBodyBytes), command)
		var result any
		if err == nil {
			result, err = do(ctx, req)
		}
		elapsed := time.Since(start)
		s.logOperation(req, elapsed, err)
		s.OnOperation(command, elapsed, err)
		writeReply(w, result, cni.ToError(err))
	})
}

func (s *Server) logOperation(r cni.Request, elapsed time.Duration, err error) {
	log := s.Log.With("command", r.Command, "attachment", r.Key.String(),
		"pod", r.Pod.Namespace+"/"+r.Pod.Name, "took", elapsed)
	switch {
	case err == nil && r.Command == cni.CommandAdd:
		log.Info("pod attached")
	case err == nil && r.Command == cni.CommandDel:
		log.Info("pod detached")
	case err == nil:
		log.Debug("cni operation done")
	case r.Command == cni.CommandStatus:
		// Runtimes poll STATUS every few seconds, and the agent already logs once why it is not ready.
		log.Debug("cni operation failed", "error", err)
	default:
		log.Error("cni operation failed", "error", err)
	}
}

func (s *Server) attachmentLog(a cni.Attachment) *slog.Logger {
	return s.Log.With("attachment", a.Key.String(), "pod", a.Pod.Namespace+"/"+a.Pod.Name, "ips", a.Addresses)
}

func writeReply(w http.ResponseWriter, result any, err *types.Error) {
	w.Header().Set("Content-Type", "application/json")
	if err != nil {
		w.WriteHeader(http.StatusUnprocessableEntity)
		result = err
	}
	// Ignore the error: the client may have disconnected, and the outcome is already logged.
	_ = json.NewEncoder(w).Encode(result)
}
