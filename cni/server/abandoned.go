package server

import (
	"context"
	"errors"
	"slices"

	"github.com/kithnet/kith/cni"
)

// releaseAbandoned prepares an ADD by releasing attachments whose sandbox the runtime has discarded without a DEL. That
// happens on every attempt while a chained plugin's program is missing, because DEL calls the plugins in reverse order
// and stops at the first error.
//
// It considers the pod's own earlier attempts, and all attachments only if no IP is free. A failure does not fail the
// ADD. It returns the container IDs of the earlier attempts that it has released.
func (s *Server) releaseAbandoned(ctx context.Context, r cni.Request) (attempts []string) {
	exhausted := errors.Is(s.Deps.Addresses.Available(), cni.ErrExhausted)
	for _, a := range s.Deps.Records.List() {
		samePod := r.Pod.UID != "" && a.Pod == r.Pod
		earlierAttempt := samePod && a.IfName == r.IfName
		if !earlierAttempt && !exhausted {
			continue
		}
		if err := s.releaseIfAbandoned(ctx, a.Key); err != nil {
			s.logAbout(a).Error("failed to release an attachment whose sandbox ended without a CNI DEL", "error", err)
		}
		if _, kept := s.Deps.Records.Get(a.Key); earlierAttempt && !kept {
			attempts = append(attempts, a.ContainerID)
		}
	}
	return attempts
}

// releaseIfAbandoned deletes an attachment if neither its sandbox nor its veth exists, as cni.Reconcile does. A missing
// path alone proves nothing, because a network namespace outlives its mount while a process runs in it.
func (s *Server) releaseIfAbandoned(ctx context.Context, k cni.Key) error {
	unlock, free := s.locks.tryLockContainer(k.ContainerID)
	if !free {
		return nil
	}
	defer unlock()
	a, exists := s.Deps.Records.Get(k)
	if !exists || s.Deps.Links.SandboxExists(a.Netns) {
		return nil
	}
	links, err := s.Deps.Links.List(ctx)
	if err != nil || slices.Contains(links, a.HostInterface) {
		return err
	}
	if err := cni.Del(ctx, s.Deps, k); err != nil {
		return err
	}
	s.logAbout(a).Info("released an attachment whose sandbox ended without a CNI DEL")
	return nil
}
