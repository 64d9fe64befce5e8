package trial

import (
	"encoding/json"
	"maps"
	"slices"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

const (
	// updateManager is the field manager that the API server derives from the CLI's user agent.
	updateManager = "kith"
	// clientSideApplyManager creates a trial's objects. Flux, Argo CD and kubectl take over this manager's fields, so
	// they remove the expiry time when they adopt an object that was not confirmed.
	clientSideApplyManager = "kubectl-client-side-apply"
)

// fieldSet is the FieldsV1 of an entry in managedFields.
type fieldSet map[string]fieldSet

func (s fieldSet) add(other fieldSet) {
	for key, below := range other {
		if s[key] == nil {
			s[key] = fieldSet{}
		}
		s[key].add(below)
	}
}

func fieldsOf(e metav1.ManagedFieldsEntry) fieldSet {
	fields := fieldSet{}
	if e.FieldsV1 != nil {
		_ = json.Unmarshal(e.FieldsV1.GetRawBytes(), &fields) // the API server has validated it
	}
	return fields
}

func withFields(e metav1.ManagedFieldsEntry, fields fieldSet) metav1.ManagedFieldsEntry {
	raw, _ := json.Marshal(fields) // cannot fail
	e.FieldsV1 = metav1.NewFieldsV1(string(raw))
	return e
}

// releaseFields ends the trial's ownership of the fields of u. Server-side apply neither changes nor removes a field
// that another manager owns, so a GitOps controller would otherwise lose control of them.
//
// The content goes to the manager that applies the object, if there is one, so that it can revert the trial's change.
// Annotations stay without an owner, because that manager would remove a confirmation that its manifest lacks. The
// trial keeps only the last-applied annotation: in an object without any manager, the first apply would assign all
// fields to a placeholder.
func (p *trialPolicy) releaseFields(u *unstructured.Unstructured) error {
	lastApplied := fieldSet{"f:metadata": {"f:annotations": {"f:" + lastAppliedAnnotation: {}}}}
	var entries []metav1.ManagedFieldsEntry
	released := fieldSet{}
	for _, e := range u.GetManagedFields() {
		isOwn := e.Manager == updateManager || e.Manager == clientSideApplyManager && p.trialName == p.key
		if !isOwn || e.Operation != metav1.ManagedFieldsOperationUpdate || e.Subresource != "" {
			entries = append(entries, e)
			continue
		}
		fields := fieldsOf(e)
		if fields["f:metadata"]["f:annotations"]["f:"+lastAppliedAnnotation] != nil {
			entries = append(entries, withFields(e, lastApplied))
		}
		delete(fields, "f:metadata")
		released.add(fields)
	}
	applier := slices.IndexFunc(entries, func(e metav1.ManagedFieldsEntry) bool {
		return e.Operation == metav1.ManagedFieldsOperationApply && e.Subresource == ""
	})
	if applier >= 0 {
		released.add(fieldsOf(entries[applier]))
		entries[applier] = withFields(entries[applier], released)
	}
	u.SetManagedFields(entries) // the API server ignores an empty list
	return nil
}

// removeLastAppliedMetadata removes the labels and annotations that the previous manifest had. The next kubectl apply
// could not remove them, because the trial replaces the record of that manifest.
func removeLastAppliedMetadata(u *unstructured.Unstructured) {
	var previous metav1.PartialObjectMetadata
	_ = json.Unmarshal([]byte(u.GetAnnotations()[lastAppliedAnnotation]), &previous) // without a record, nothing is removed
	labels, annotations := u.GetLabels(), u.GetAnnotations()
	maps.DeleteFunc(labels, func(key, _ string) bool { _, listed := previous.Labels[key]; return listed })
	maps.DeleteFunc(annotations, func(key, _ string) bool { _, listed := previous.Annotations[key]; return listed })
	u.SetLabels(labels)
	u.SetAnnotations(annotations)
}
