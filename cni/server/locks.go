package server

import (
	"context"
	"fmt"
	"math"
	"sync"

	"golang.org/x/sync/semaphore"
)

// operationLocks allows one operation per container at a time, or one exclusive operation (GC).
type operationLocks struct {
	// global is a cancelable reader-writer lock: a container operation takes one unit, and GC takes all.
	global *semaphore.Weighted
	// onUnlock is called after each operation.
	onUnlock    func()
	mu          sync.Mutex
	byContainer map[string]*containerLock
}

type containerLock struct {
	semaphore chan struct{}
	refCount  int
}

func newOperationLocks(onUnlock func()) *operationLocks {
	return &operationLocks{global: semaphore.NewWeighted(math.MaxInt64), onUnlock: onUnlock, byContainer: map[string]*containerLock{}}
}

// lockContainer waits until no other operation runs for the container, and locks it.
func (l *operationLocks) lockContainer(ctx context.Context, id string) (unlock func(), err error) {
	if err := l.global.Acquire(ctx, 1); err != nil {
		return nil, fmt.Errorf("wait for GC to end: %w", err)
	}
	lock, err := l.awaitContainer(ctx, id)
	if err != nil {
		l.global.Release(1)
		return nil, err
	}
	return func() { l.unlockContainer(id, lock); l.onUnlock() }, nil
}

// lockSecondContainer is like lockContainer, for an operation that has locked another container and so excludes GC
// already. Taking a second unit of the global lock would deadlock with a waiting GC. ctx must have a deadline, because
// two operations can wait for each other's container.
func (l *operationLocks) lockSecondContainer(ctx context.Context, id string) (unlock func(), err error) {
	lock, err := l.awaitContainer(ctx, id)
	if err != nil {
		return nil, err
	}
	return func() { <-lock.semaphore; l.releaseRef(id, lock) }, nil
}

// awaitContainer takes a container's lock, but not the global one.
func (l *operationLocks) awaitContainer(ctx context.Context, id string) (*containerLock, error) {
	lock := l.acquireRef(id)
	select {
	case lock.semaphore <- struct{}{}:
		return lock, nil
	case <-ctx.Done():
		l.releaseRef(id, lock)
		return nil, fmt.Errorf("wait for another operation of container %s: %w", id, ctx.Err())
	}
}

// tryLockContainer is like lockContainer, but returns false instead of waiting. The unlock function that it returns
// does not call onUnlock, because the caller is not a CNI operation.
func (l *operationLocks) tryLockContainer(id string) (unlock func(), free bool) {
	if !l.global.TryAcquire(1) {
		return nil, false
	}
	lock := l.acquireRef(id)
	select {
	case lock.semaphore <- struct{}{}:
	default:
		l.releaseRef(id, lock)
		l.global.Release(1)
		return nil, false
	}
	return func() { l.unlockContainer(id, lock) }, true
}

func (l *operationLocks) unlockContainer(id string, lock *containerLock) {
	<-lock.semaphore
	l.releaseRef(id, lock)
	l.global.Release(1)
}

// lockAll waits for all running operations, and blocks new ones until unlock is called.
func (l *operationLocks) lockAll(ctx context.Context) (unlock func(), err error) {
	if err := l.global.Acquire(ctx, math.MaxInt64); err != nil {
		return nil, fmt.Errorf("wait for other operations to end: %w", err)
	}
	return func() { l.global.Release(math.MaxInt64); l.onUnlock() }, nil
}

func (l *operationLocks) acquireRef(id string) *containerLock {
	l.mu.Lock()
	defer l.mu.Unlock()
	lock, ok := l.byContainer[id]
	if !ok {
		lock = &containerLock{semaphore: make(chan struct{}, 1)}
		l.byContainer[id] = lock
	}
	lock.refCount++
	return lock
}

func (l *operationLocks) releaseRef(id string, lock *containerLock) {
	l.mu.Lock()
	defer l.mu.Unlock()
	lock.refCount--
	if lock.refCount == 0 {
		delete(l.byContainer, id)
	}
}
