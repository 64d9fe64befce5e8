package manifest

import (
	"io"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Live returns a Source for object lists that were read from an API server.
func Live(lists io.Reader) Source { return Source{Paths: []string{"-"}, Stdin: lists, Live: true} }

// downgradeToNotes turns the errors about individual objects, from index since of r.validationErrors onward, into
// notes. It is used for objects that an API server has already accepted. Otherwise one invalid object, created by any
// tenant or kubelet, would make the command fail for everyone.
func (r *reader) downgradeToNotes(since int) {
	left := slices.DeleteFunc(r.validationErrors[since:], func(err error) bool {
		m, ok := err.(*Mistake)
		if !ok || m.Object == "" {
			return false
		}
		r.toleratedErrors = append(r.toleratedErrors, m.Object+" ("+strings.TrimPrefix(m.Field+": "+m.Problem, ": ")+")")
		return true
	})
	r.validationErrors = r.validationErrors[:since+len(left)]
}

// dropPodsWithoutIP removes the pods that were read from an API server and still have no IP, and returns their number.
func (r *reader) dropPodsWithoutIP() int {
	all := len(r.pods)
	r.pods = slices.DeleteFunc(r.pods, func(p parsedPod) bool {
		return p.fromAPIServer && len(p.Addresses) == 0 && !p.hostNetwork && !p.finished
	})
	return all - len(r.pods)
}

// readLiveObjects reads object lists from an API server.
func (r *reader) readLiveObjects(data []byte) {
	defer r.downgradeToNotes(len(r.validationErrors))
	r.readDocuments(inputFile{name: "the cluster", live: true}, data)
}

// isFromAPIServer reports whether an object was exported from an API server, and has therefore passed its validation.
func isFromAPIServer(o metav1.Object) bool { return o.GetUID() != "" && o.GetResourceVersion() != "" }
