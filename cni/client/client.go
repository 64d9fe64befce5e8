// Package client is the CNI plugin's client for the agent's socket. It sends one cni.Call and returns the reply.
//
// If the agent is down, ADD, CHECK and GC fail with "try again later" within the dial timeout, and STATUS fails with
// "not available". DEL succeeds, and is recorded for the agent to complete later.
//
// Out of scope: reading the environment and printing the result.
package client

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"

	"github.com/kithnet/kith/cni"
)

const (
	dialTimeout = 500 * time.Millisecond
	// callTimeout is longer than the agent's own timeout for an operation, so that the agent times out first and the
	// runtime sees the agent's error message.
	callTimeout         = 90 * time.Second
	delAndStatusTimeout = 30 * time.Second
	maxReplyBytes       = 4 << 20
)

// Pending stores DELs until the agent is running again.
type Pending interface {
	Put(cni.Key) error
	Remove(cni.Key) error
}

// Agent is a client of the agent that listens on Socket.
type Agent struct {
	Socket  string
	Pending Pending
}

// Add sends an ADD and returns the CNI result.
func (a Agent) Add(ctx context.Context, c cni.Call) (*types100.Result, error) {
	data, err := a.call(ctx, c, callTimeout)
	if err != nil {
		return nil, err
	}
	var result types100.Result
	if err := json.Unmarshal(data, &result); err != nil {
		return nil, types.NewError(types.ErrDecodingFailure, "decode the agent's result", err.Error())
	}
	return &result, nil
}

// Check sends a CHECK, which fails if the attachment has changed since ADD.
func (a Agent) Check(ctx context.Context, c cni.Call) error {
	_, err := a.call(ctx, c, callTimeout)
	return err
}

// GC sends a GC, which deletes the attachments that the call does not list as valid.
func (a Agent) GC(ctx context.Context, c cni.Call) error {
	_, err := a.call(ctx, c, callTimeout)
	return err
}

// Status sends a STATUS, which fails if the agent cannot serve ADD.
func (a Agent) Status(ctx context.Context, c cni.Call) error {
	_, err := a.call(ctx, c, delAndStatusTimeout)
	if unavailable, ok := err.(*unavailableError); ok {
		return types.NewError(types.ErrPluginNotAvailable, "the kith agent is not available", unavailable.cause.Error())
	}
	return err
}

// Del sends a DEL. If the agent does not reply, Del succeeds. It then records the request in Pending, unless the
// socket's directory is missing.
func (a Agent) Del(ctx context.Context, c cni.Call) error {
	_, err := a.call(ctx, c, delAndStatusTimeout)
	unavailable, ok := err.(*unavailableError)
	if !ok {
		return err
	}
	// If the socket's directory is missing, either the node has rebooted or the cleanup has removed Kith. After a reboot,
	// the agent releases the attachment without a record, because its veth and sandbox are gone. After the cleanup, a
	// record would recreate the directory.
	if _, err := os.Stat(filepath.Dir(a.Socket)); errors.Is(err, os.ErrNotExist) {
		return nil
	}
	key := cni.Key{ContainerID: c.ContainerID, IfName: c.IfName}
	// Failing to record the DEL is acceptable if the disk is full and the agent is stopped. The runtime goes on to
	// delete the sandbox, which removes the veth, and at startup the agent releases attachments that have neither.
	if err := a.Pending.Put(key); err != nil && !(isDiskFull(err) && unavailable.agentStopped()) {
		return types.NewError(types.ErrTryAgainLater, "the kith agent is not available", err.Error())
	}
	// Retry once. An agent may have started since the first call, and read its list of pending DELs before this DEL was
	// recorded.
	if _, err := a.call(ctx, c, delAndStatusTimeout); err != nil {
		if _, ok := err.(*unavailableError); ok {
			return nil
		}
		return err
	}
	return a.Pending.Remove(key)
}

func isDiskFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// unavailableError means that the agent did not reply. It unwraps to the CNI error "try again later".
type unavailableError struct{ cause error }

func (e *unavailableError) Error() string {
	return "the kith agent is not available: " + e.cause.Error()
}

// agentStopped reports whether nothing listens on the socket, as opposed to a slow agent.
func (e *unavailableError) agentStopped() bool {
	return errors.Is(e.cause, syscall.ENOENT) || errors.Is(e.cause, syscall.ECONNREFUSED)
}

// Unwrap returns the equivalent CNI error, which carries the error code.
func (e *unavailableError) Unwrap() error {
	return types.NewError(types.ErrTryAgainLater, "the kith agent is not available", e.cause.Error())
}

func (a Agent) call(ctx context.Context, c cni.Call, timeout time.Duration) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	body, err := json.Marshal(c)
	if err != nil {
		return nil, types.NewError(types.ErrDecodingFailure, "encode call", err.Error())
	}
	url := "http://kith/cni/" + strings.ToLower(string(c.Command))
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return nil, fmt.Errorf("create request: %w", err)
	}
	transport := &http.Transport{DialContext: a.dial, DisableKeepAlives: true}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return nil, &unavailableError{cause: err}
	}
	defer func() { _ = resp.Body.Close() }()
	data, err := io.ReadAll(io.LimitReader(resp.Body, maxReplyBytes))
	if err != nil {
		return nil, &unavailableError{cause: err}
	}
	if resp.StatusCode == http.StatusOK {
		return data, nil
	}
	var cniErr types.Error
	if err := json.Unmarshal(data, &cniErr); err != nil || cniErr.Code == 0 {
		return nil, types.NewError(types.ErrInternal, "the kith agent replied "+resp.Status, string(data))
	}
	return nil, &cniErr
}

func (a Agent) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	d := net.Dialer{Timeout: dialTimeout}
	return d.DialContext(ctx, "unix", a.Socket)
}
