package manifest

import (
	"io"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// LiveSource returns a Source for object lists that were read from an API server.
func LiveSource(lists io.Reader) Source {
	return Source{Paths: []string{"-"}, Stdin: lists, Live: true}
}

// downgradeToNotes turns the errors about individual objects, from index since of d.validationErrors onward, into
// notes. It is used for objects that an API server has already accepted. Otherwise one invalid object, created by any
// tenant or kubelet, would make the command fail for everyone.
func (d *objectDecoder) downgradeToNotes(since int) {
	left := slices.DeleteFunc(d.validationErrors[since:], func(err error) bool {
		m, ok := err.(*ValidationError)
		if !ok || m.Object == "" {
			return false
		}
		d.notes.toleratedErrors = append(d.notes.toleratedErrors, m.Object+" ("+strings.TrimPrefix(m.Field+": "+m.Problem, ": ")+")")
		return true
	})
	d.validationErrors = d.validationErrors[:since+len(left)]
}

// isFromAPIServer reports whether an object was exported from an API server, and has therefore passed its validation.
func isFromAPIServer(o metav1.Object) bool { return o.GetUID() != "" && o.GetResourceVersion() != "" }
