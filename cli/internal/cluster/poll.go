package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"

	"github.com/kithnet/kith/internal/task"
)

// ErrInterrupted is returned by Poll when its context is canceled.
var ErrInterrupted = errors.New("interrupted")

type permanentError struct{ error }

// Permanent wraps err so that Poll returns it without retrying. It returns nil if err is nil.
func Permanent(err error) error {
	if err == nil {
		return nil
	}
	return permanentError{err}
}

// IsPermanent reports whether Poll would return err without retrying.
func IsPermanent(err error) bool {
	_, permanent := errors.AsType[permanentError](err)
	return permanent
}

// PermanentIfRejected marks err as Permanent if the API server rejected the request. It returns other errors, such as
// those of an outage, unchanged.
func PermanentIfRejected(err error) error {
	if apierrors.IsForbidden(err) || apierrors.IsInvalid(err) || apierrors.IsBadRequest(err) || apierrors.IsNotFound(err) {
		return Permanent(err)
	}
	return err
}

// Poll calls try until it succeeds or returns a Permanent error, so it rides out an API server outage. After the
// timeout, it returns the last error.
func Poll(ctx context.Context, timeout time.Duration, try func() error) error {
	for deadline := time.Now().Add(timeout); ; {
		err := try()
		permanent, isPermanent := errors.AsType[permanentError](err)
		switch {
		case err == nil:
			return nil
		case ctx.Err() != nil:
			return ErrInterrupted
		case isPermanent:
			return permanent.error
		case time.Now().After(deadline):
			return fmt.Errorf("timed out after %s: %w", timeout, err)
		}
		task.Sleep(ctx, 500*time.Millisecond)
	}
}
