package trial

import (
	"context"
	"errors"
	"fmt"

	"github.com/kithnet/kith/policy"
)

// undo ends the trial before its expiry time: it resumes the suspended versions, and deletes the objects that the
// trial applied. It leaves alone a policy that another client has modified.
func (t *trial) undo(ctx context.Context) error {
	var errs []error
	var writes []write
	for _, o := range t.appliedPolicies() {
		if err := t.checkStillOnTrial(ctx, o); err != nil {
			errs = append(errs, fmt.Errorf("restore policy %s: %w", o.key, err))
			continue
		}
		if o.suspended != nil {
			writes = append(writes, t.annotationWrite(o.resource, o.suspended, map[string]string{policy.EnforceFromKey: "", trialAnnotation: ""}))
		}
		writes = append(writes, t.deletion(o.resource, o.trialObject))
	}
	return errors.Join(append(errs, t.conclude(ctx, "restore", t.startedAt, writes))...)
}
