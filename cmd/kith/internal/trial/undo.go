package trial

import (
	"context"
	"errors"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/kithnet/kith/policy"
)

// undo ends the trial before its expiry time: it resumes the suspended versions, and deletes the objects that the
// trial applied. It leaves alone a policy that another client has modified.
func (t *trial) undo(ctx context.Context) error {
	var errs []error
	var resumed []*trialPolicy
	// Resume all old versions before deleting any new one, so that no pod or node is briefly left without a policy.
	for _, o := range t.policies {
		err := t.checkStillOnTrial(ctx, o)
		if err == nil && o.trialName != (policy.Name{}) && o.trialName != o.key {
			err = t.Edit(ctx, o.resource, o.key.Name, func(u *unstructured.Unstructured) error {
				*u = *withAnnotation(*withAnnotation(*u, policy.FromKey, ""), trialAnnotation, "")
				return o.checkUnmodified(u)
			})
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("restore policy %s: %w", o.key, err))
		} else if o.trialName != (policy.Name{}) {
			resumed = append(resumed, o)
		}
	}
	for _, o := range resumed {
		if err := t.Dynamic(o.resource).Delete(ctx, o.trialName.Name, metav1.DeleteOptions{}); err != nil {
			errs = append(errs, fmt.Errorf("delete policy %s: %w", o.trialName, err))
		}
	}
	return errors.Join(errs...)
}
