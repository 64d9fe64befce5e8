package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/internal/task"
)

const (
	// lockLease names the Lease that a command holds while it changes the installation or runs pods on the nodes. It
	// is in kube-system, because Kith's namespace may not exist.
	lockLease = "kith-cli"
	// lockExpiry is how long a Lease must remain unchanged before another command takes it over. Each command measures
	// it with its own clock, so the clocks need not agree.
	lockExpiry        = 15 * time.Second
	lockRenewInterval = 2 * time.Second
	lockPollInterval  = 500 * time.Millisecond
)

var (
	// ErrLocked means that another command holds the lock.
	ErrLocked = errors.New("another kith command is working on this cluster")
	// ErrLockLost is the cause of a locked context's cancellation after another command has taken the lock over, for
	// example because this process was suspended.
	ErrLockLost = errors.New("another kith command has taken over")
)

// leaseStore is the part of the Lease client that the lock uses.
type leaseStore interface {
	Get(context.Context, string, metav1.GetOptions) (*coordinationv1.Lease, error)
	Create(context.Context, *coordinationv1.Lease, metav1.CreateOptions) (*coordinationv1.Lease, error)
	Update(context.Context, *coordinationv1.Lease, metav1.UpdateOptions) (*coordinationv1.Lease, error)
	Delete(context.Context, string, metav1.DeleteOptions) error
}

// Lock keeps other commands from changing the cluster until unlock is called. It returns an error that wraps ErrLocked
// if a running command holds the lock, and waits for the lock of a killed one to expire.
//
// Unlike client-go's leader election, it does not give the lock up during an outage of the API server, which a change
// of the network can cause.
func Lock(ctx context.Context, api kubernetes.Interface, holder string) (locked context.Context, unlock func(), err error) {
	return commandLock{api.CoordinationV1().Leases(metav1.NamespaceSystem), holder}.lock(ctx)
}

// commandLock is one command's access to lockLease.
type commandLock struct {
	leases leaseStore
	holder string
}

func (l commandLock) lock(ctx context.Context) (context.Context, func(), error) {
	lease, err := l.acquire(ctx)
	if err != nil {
		return nil, nil, err
	}
	locked, cancel := context.WithCancelCause(ctx)
	// An interrupted command still restores and deletes objects, so the lock outlives ctx.
	holding, release := context.WithCancel(context.WithoutCancel(ctx))
	released := make(chan struct{})
	go func() {
		defer close(released)
		cancel(l.hold(holding, lease))
	}()
	return locked, func() { release(); <-released }, nil
}

// acquire creates the Lease. It takes over an expired Lease by deleting and recreating it, so the Lease's UID
// identifies the holder.
func (l commandLock) acquire(ctx context.Context) (*coordinationv1.Lease, error) {
	var first *coordinationv1.Lease
	for start := time.Now(); ; {
		now := metav1.NowMicro()
		lease, err := l.leases.Create(ctx, &coordinationv1.Lease{
			ObjectMeta: metav1.ObjectMeta{Name: lockLease},
			Spec:       coordinationv1.LeaseSpec{HolderIdentity: &l.holder, AcquireTime: &now, RenewTime: &now, LeaseDurationSeconds: new(int32(lockExpiry.Seconds()))},
		}, metav1.CreateOptions{})
		if !apierrors.IsAlreadyExists(err) {
			return lease, err
		}
		lease, err = l.leases.Get(ctx, lockLease, metav1.GetOptions{})
		switch {
		case err != nil:
		case first == nil:
			first = lease
		case lease.ResourceVersion != first.ResourceVersion:
			return nil, fmt.Errorf("%w: %s", ErrLocked, describeHolder(lease))
		case time.Since(start) > lockExpiry:
			err = l.leases.Delete(ctx, lockLease, metav1.DeleteOptions{Preconditions: &metav1.Preconditions{ResourceVersion: &lease.ResourceVersion}})
		}
		if err != nil && !apierrors.IsNotFound(err) && !apierrors.IsConflict(err) {
			return nil, err
		}
		if !task.Sleep(ctx, lockPollInterval) {
			return nil, ErrInterrupted
		}
	}
}

func describeHolder(lease *coordinationv1.Lease) string {
	if lease.Spec.HolderIdentity == nil {
		return "see Lease kube-system/" + lockLease
	}
	return phrase.OneLine(*lease.Spec.HolderIdentity)
}

// hold renews the Lease until ctx is canceled, and then deletes it. It returns ErrLockLost if it was taken over.
func (l commandLock) hold(ctx context.Context, own *coordinationv1.Lease) error {
	for {
		if !task.Sleep(ctx, lockRenewInterval) {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lockExpiry)
			defer cancel()
			// The error is ignored, because a Lease that remains expires after lockExpiry.
			_ = l.leases.Delete(ctx, lockLease, metav1.DeleteOptions{Preconditions: &metav1.Preconditions{UID: &own.UID}})
			return nil
		}
		lease, err := l.leases.Get(ctx, lockLease, metav1.GetOptions{})
		if apierrors.IsNotFound(err) || err == nil && lease.UID != own.UID {
			return ErrLockLost
		} else if err == nil {
			lease.Spec.RenewTime = new(metav1.NowMicro())
			_, _ = l.leases.Update(ctx, lease, metav1.UpdateOptions{}) // the next round retries
		}
	}
}
