package server

import (
	"context"
	"slices"
	"time"

	"github.com/kithnet/kith/cni"
)

// maxAbandonedLockWait is how long an ADD waits for the lock of an abandoned sandbox. The repairers briefly lock a
// sandbox that has just been discarded, and skipping it would leave its host port rules in front of the new pod's. The
// wait is limited, because a CNI operation can hold the lock until it times out.
const maxAbandonedLockWait = 5 * time.Second

// cleanupScope says whose abandoned sandboxes an ADD cleans up.
type cleanupScope int

const (
	ownPod cleanupScope = iota
	allPods
)

// releaseAbandoned prepares an ADD by releasing attachments whose sandbox the runtime has discarded without a DEL. That
// happens on every attempt while a chained plugin's program is missing, because DEL calls the plugins in reverse order
// and stops at the first error.
//
// A failure does not fail the ADD. The caller must hold the lock of the request's container.
func (s *Server) releaseAbandoned(ctx context.Context, r cni.Request, scope cleanupScope) {
	for _, a := range s.Deps.Records.List() {
		earlierAttempt := r.Pod.UID != "" && a.Pod == r.Pod && a.IfName == r.IfName
		inScope := a.ContainerID != r.ContainerID && (earlierAttempt || scope == allPods)
		if !inScope || s.Deps.Links.SandboxExists(a.Netns) {
			continue
		}
		if err := s.releaseIfAbandoned(ctx, a.Key); err != nil {
			s.attachmentLog(a).Error("failed to release an attachment whose sandbox ended without a CNI DEL", "error", err)
		}
	}
}

// leftoverHostPorts returns the IDs of the containers that have host ports in iptables-legacy, but no attachment. It
// returns none while a veth has no record, because that veth may belong to any of the containers.
func (s *Server) leftoverHostPorts(ctx context.Context, network string) []string {
	if s.LegacyHostPorts == nil {
		return nil
	}
	// A record is older than its rules and its veth, so read the records last.
	ids := s.LegacyHostPorts(network)
	unrecorded, err := s.Deps.Links.List(ctx)
	for _, a := range s.Deps.Records.List() {
		ids = slices.DeleteFunc(ids, func(id string) bool { return id == a.ContainerID })
		unrecorded = slices.DeleteFunc(unrecorded, func(name string) bool { return name == a.HostInterface })
	}
	if err != nil || len(unrecorded) > 0 {
		return nil
	}
	return ids
}

// releaseIfAbandoned deletes an attachment if neither its sandbox nor its veth exists, as cni.Reconcile does. A missing
// path alone proves nothing, because a network namespace outlives its mount while a process runs in it.
func (s *Server) releaseIfAbandoned(ctx context.Context, k cni.Key) error {
	wait, cancel := context.WithTimeout(ctx, maxAbandonedLockWait)
	defer cancel()
	unlock, err := s.locks.lockSecondContainer(wait, k.ContainerID)
	if err != nil {
		return err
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
	s.attachmentLog(a).Info("released an attachment whose sandbox ended without a CNI DEL")
	return nil
}
