package server

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/containernetworking/cni/pkg/types"

	"github.com/kithnet/kith/cni"
)

func parseRequest(body io.Reader, command cni.Command) (cni.Request, error) {
	var call cni.Call
	if err := json.NewDecoder(body).Decode(&call); err != nil {
		return cni.Request{Command: command}, types.NewError(types.ErrDecodingFailure, "decode call", err.Error())
	}
	if call.Command != command {
		return cni.Request{Command: command}, types.NewError(types.ErrInvalidEnvironmentVariables,
			"CNI_COMMAND: invalid", fmt.Sprintf("%q sent as %s", call.Command, command))
	}
	req, err := call.Parse()
	req.Command = command
	return req, err
}

func (s *Server) add(ctx context.Context, r cni.Request) (_ any, err error) {
	finished := s.OnAdd(r.Pod)
	defer func() { finished(err) }()
	if s.Started != nil {
		select {
		case <-s.Started:
		case <-ctx.Done():
			return nil, fmt.Errorf("wait for the agent to start: %w", ctx.Err())
		}
	}
	unlock, err := s.locks.lockContainer(ctx, r.ContainerID)
	if err != nil {
		return nil, err
	}
	defer unlock()
	// A pending DEL refers to the previous attachment with this key, so complete it first.
	if s.Pending.Has(r.Key) {
		if err := cni.Del(ctx, s.Deps, r.Key); err != nil {
			return nil, fmt.Errorf("finish pending DEL: %w", err)
		}
		if err := s.Pending.Remove(r.Key); err != nil {
			return nil, err
		}
	}
	if !slices.ContainsFunc(r.Config.Delegates, func(d cni.Delegate) bool { return d.Name == cni.Portmap }) {
		if result, err := s.cleanAndAdd(ctx, r, ownPod); !errors.Is(err, cni.ErrExhausted) {
			return result, err
		}
	}
	return s.cleanAndAdd(ctx, r, allPods)
}

// cleanAndAdd adds an attachment after it has removed what abandoned sandboxes have left. Their host port rules
// keep an IP from being allocated, and precede a new pod's rules for the same port.
func (s *Server) cleanAndAdd(ctx context.Context, r cni.Request, scope cleanupScope) (any, error) {
	s.releaseAbandoned(ctx, r, scope)
	if err := ctx.Err(); err != nil {
		return nil, fmt.Errorf("release abandoned sandboxes: %w", err)
	}
	if scope == allPods && !r.IsRetry {
		if ids := s.leftoverHostPorts(ctx, r.Config.Name); len(ids) > 0 {
			return nil, types.NewError(cni.CodeLeftoverHostPorts, "abandoned sandboxes still have host ports", strings.Join(ids, " "))
		}
	}
	deps, last := s.Deps, time.Now()
	if s.OnStep != nil {
		deps.OnStep = func(step cni.Step) {
			s.OnStep(step, time.Since(last))
			last = time.Now()
		}
	}
	return cni.Add(ctx, deps, r)
}

func (s *Server) del(ctx context.Context, r cni.Request) (any, error) {
	if r.AddError != "" {
		s.OnAdd(r.Pod)(errors.New(r.AddError))
	}
	unlock, err := s.locks.lockContainer(ctx, r.ContainerID)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if err := cni.Del(ctx, s.Deps, r.Key); err != nil {
		return nil, err
	}
	return nil, s.Pending.Remove(r.Key)
}

func (s *Server) check(ctx context.Context, r cni.Request) (any, error) {
	unlock, err := s.locks.lockContainer(ctx, r.ContainerID)
	if err != nil {
		return nil, err
	}
	defer unlock()
	return nil, cni.Check(ctx, s.Deps, r)
}

func (s *Server) gc(ctx context.Context, r cni.Request) (any, error) {
	unlock, err := s.locks.lockAll(ctx)
	if err != nil {
		return nil, err
	}
	defer unlock()
	before := s.Deps.Records.List()
	err = cni.GC(ctx, s.Deps, r)
	for _, a := range before {
		if _, kept := s.Deps.Records.Get(a.Key); !kept {
			s.attachmentLog(a).Warn("the runtime's CNI GC deleted an attachment")
		}
	}
	return nil, err
}

func (s *Server) status(ctx context.Context, _ cni.Request) (any, error) {
	return nil, cni.Status(ctx, s.Deps)
}
