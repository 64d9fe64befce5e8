package manifest

import (
	"io"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Live returns the source of what an API server has listed.
func Live(lists io.Reader) Source { return Source{Paths: []string{"-"}, Stdin: lists, Live: true} }

// tolerate turns the mistakes since a count into notes, if they are those of an object. A file with a mistake can be mended before it
// is used, but a cluster runs with what it has: no tenant and no kubelet must keep others from reading it.
func (r *reader) tolerate(since int) {
	left := slices.DeleteFunc(r.mistakes[since:], func(err error) bool {
		m, ok := err.(*Mistake)
		if !ok || m.Object == "" {
			return false
		}
		r.tolerated = append(r.tolerated, m.Object+" ("+strings.TrimPrefix(m.Field+": "+m.Problem, ": ")+")")
		return true
	})
	r.mistakes = r.mistakes[:since+len(left)]
}

// dropWaiting leaves out the pods of a cluster for which no address was found, and returns how many they are.
func (r *reader) dropWaiting() int {
	all := len(r.pods)
	r.pods = slices.DeleteFunc(r.pods, func(p pod) bool { return p.live && len(p.Addresses) == 0 && !p.host && !p.finished })
	return all - len(r.pods)
}

// listed reads what an API server has listed.
func (r *reader) listed(data []byte) {
	defer r.tolerate(len(r.mistakes))
	r.documents(file{name: "the cluster", live: true}, data)
}

// isStored reports whether an object was exported from an API server, which therefore accepted it.
func isStored(o metav1.Object) bool { return o.GetUID() != "" && o.GetResourceVersion() != "" }
