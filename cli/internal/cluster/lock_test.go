package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// fakeLeases stores one Lease, with the API server's versions and preconditions.
type fakeLeases struct {
	mu      sync.Mutex
	lease   *coordinationv1.Lease
	version int
}

func (f *fakeLeases) store(lease *coordinationv1.Lease) *coordinationv1.Lease {
	f.version++
	f.lease = lease.DeepCopy()
	f.lease.ResourceVersion = fmt.Sprint(f.version)
	return f.lease.DeepCopy()
}

func (f *fakeLeases) Get(context.Context, string, metav1.GetOptions) (*coordinationv1.Lease, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.lease == nil {
		return nil, apierrors.NewNotFound(coordinationv1.Resource("leases"), lockLease)
	}
	return f.lease.DeepCopy(), nil
}

func (f *fakeLeases) Create(_ context.Context, lease *coordinationv1.Lease, _ metav1.CreateOptions) (*coordinationv1.Lease, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.lease != nil {
		return nil, apierrors.NewAlreadyExists(coordinationv1.Resource("leases"), lockLease)
	}
	lease.UID = types.UID(fmt.Sprint(f.version))
	return f.store(lease), nil
}

func (f *fakeLeases) Update(_ context.Context, lease *coordinationv1.Lease, _ metav1.UpdateOptions) (*coordinationv1.Lease, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.lease == nil || f.lease.ResourceVersion != lease.ResourceVersion {
		return nil, apierrors.NewConflict(coordinationv1.Resource("leases"), lockLease, nil)
	}
	return f.store(lease), nil
}

func (f *fakeLeases) Delete(_ context.Context, _ string, options metav1.DeleteOptions) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if p := options.Preconditions; f.lease == nil || p.UID != nil && *p.UID != f.lease.UID || p.ResourceVersion != nil && *p.ResourceVersion != f.lease.ResourceVersion {
		return apierrors.NewConflict(coordinationv1.Resource("leases"), lockLease, nil)
	}
	f.lease = nil
	return nil
}

// unreachableLeases fails every read, as the API server does for a command that has lost its connection.
type unreachableLeases struct {
	*fakeLeases
	until time.Time
}

func (u unreachableLeases) Get(ctx context.Context, name string, options metav1.GetOptions) (*coordinationv1.Lease, error) {
	if time.Now().Before(u.until) {
		return nil, errors.New("connection refused")
	}
	return u.fakeLeases.Get(ctx, name, options)
}

func mustLock(ctx context.Context, t *testing.T, leases leaseStore, holder string) (context.Context, func()) {
	t.Helper()
	locked, unlock, err := commandLock{leases, holder}.lock(ctx)
	if err != nil {
		t.Fatal(err)
	}
	return locked, unlock
}

func TestLockIsHeldUntilUnlockEvenAfterInterrupt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leases := &fakeLeases{}
		ctx, interrupt := context.WithCancel(t.Context())
		_, unlock := mustLock(ctx, t, leases, "first")
		interrupt()
		time.Sleep(time.Hour)
		if _, _, err := (commandLock{leases, "second"}).lock(t.Context()); !errors.Is(err, ErrLocked) || !strings.Contains(err.Error(), "first") {
			t.Errorf("got %v, want ErrLocked with the holder", err)
		}
		unlock()
		if leases.lease != nil {
			t.Error("the Lease remains after unlock")
		}
	})
}

func TestLockSurvivesAPIServerOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		locked, unlock := mustLock(t.Context(), t, unreachableLeases{&fakeLeases{}, time.Now().Add(time.Minute)}, "first")
		defer unlock()
		if time.Sleep(2 * time.Minute); locked.Err() != nil {
			t.Errorf("got %v, want the lock to be held", context.Cause(locked))
		}
	})
}

func TestExpiredLockIsTakenOverAndItsHolderStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leases := &fakeLeases{}
		first, unlockFirst := mustLock(t.Context(), t, unreachableLeases{leases, time.Now().Add(time.Minute)}, "first")
		second, unlockSecond := mustLock(t.Context(), t, leases, "second")
		defer unlockSecond()
		if time.Sleep(time.Minute); !errors.Is(context.Cause(first), ErrLockLost) {
			t.Errorf("got the cause %v for the first command, want ErrLockLost", context.Cause(first))
		}
		unlockFirst()
		if time.Sleep(time.Minute); second.Err() != nil {
			t.Errorf("got %v for the second command, want it to keep the lock", context.Cause(second))
		}
	})
}
