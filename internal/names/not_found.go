package names

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// NotFoundError reports a name that matches nothing.
type NotFoundError struct {
	// Missing is the name, or only its namespace if that does not exist.
	Missing Name
	// Similar lists existing names that the user may have meant.
	Similar []string
}

func (e *NotFoundError) Error() string {
	n, text := e.Missing, ""
	switch n.Kind {
	case Namespace, Node, Pod:
		text = fmt.Sprintf("there is no %s %s", n.Kind.short(), n.Name)
	case Labels:
		text = fmt.Sprintf("there is no pod with the labels %s", n.Selector)
	case Host:
		text = "there is no pod or Service " + n.Name
	default:
		text = fmt.Sprintf("there is no %s %s", n.Kind, n.Name)
	}
	if n.Kind.IsNamespaced() && n.Namespace != "" {
		text += " in namespace " + n.Namespace
	}
	if kind := ParseKind(n.Namespace); kind != "" && n.Kind != Labels && n.Text == n.Namespace+"/"+n.Name {
		text += fmt.Sprintf(" (for a %s, write NAMESPACE/%s)", kind, n.Text)
	}
	return text + DidYouMean(e.Similar)
}

// DidYouMean formats similar names as the end of an error message. It returns "" if there are none.
func DidYouMean(similar []string) string {
	if len(similar) == 0 {
		return ""
	}
	return ": did you mean " + strings.Join(similar, " or ") + "?"
}

// NotFound returns the error for a name that matches none of the known objects.
func NotFound(n Name, known []Object) *NotFoundError {
	if n.Kind == Labels {
		return &NotFoundError{n, similarLabels(n, known)}
	}
	distances := map[string]int{}
	for _, o := range known {
		candidates := append(o.workloads(), o)
		if o.Namespace != "" {
			candidates = append(candidates, Object{Kind: Namespace, Name: o.Namespace})
		}
		for _, c := range candidates {
			if d, similar := n.distanceTo(c); similar {
				distances[c.String()] = d
			}
		}
	}
	return &NotFoundError{n, nearest(distances)}
}

// NamespaceNotFound returns the error for a name whose namespace does not exist.
func NamespaceNotFound(n Name, known []Object) *NotFoundError {
	namespace := Name{Kind: Namespace, Namespace: n.Namespace, Name: n.Namespace}
	isNamespace := func(o Object) bool { return o.Kind == Namespace }
	e := NotFound(namespace, slices.DeleteFunc(slices.Clone(known), func(o Object) bool { return !isNamespace(o) }))
	if len(e.Similar) == 0 {
		e.Similar = NotFound(n, known).Similar
	}
	return e
}

// distanceTo reports whether the user may have meant o instead of n, and how different the two are. A misspelled name
// must be in the right namespace.
func (n Name) distanceTo(o Object) (distance int, similar bool) {
	distance, similar = spellingDistance(n.Name, o.Name)
	sameKind := n.Kind == o.Kind || n.Kind == Workload && o.Kind.IsWorkload() || n.Kind == Host && (o.Kind == Pod || o.Kind == Service)
	if !sameKind {
		similar = similar && (distance == 0 || n.Kind.IsNamespaced() && o.Kind.IsNamespaced() && o.Kind != ReplicaSet)
		distance++
	}
	if n.Kind.IsNamespaced() && n.Namespace != "" && !Glob(n.Namespace)(o.Namespace) {
		return distance + 2, n.Name == o.Name
	}
	return distance, similar
}

// similarLabels returns selectors that match a known pod: n in another namespace, or a label that is spelled like one
// in n.
func similarLabels(n Name, known []Object) []string {
	requirements, _ := n.Selector.Requirements()
	distances := map[string]int{}
	for _, o := range known {
		if elsewhere := (Name{Kind: Labels, Namespace: o.Namespace, Selector: n.Selector}); elsewhere.Matches(o) {
			distances[elsewhere.String()] = 0
		}
		if n.Namespace != "" && !Glob(n.Namespace)(o.Namespace) {
			continue
		}
		for key, value := range o.Labels {
			for _, r := range requirements {
				if d, similar := spellingDistance(r.String(), key+"="+value); similar && d > 0 && (r.Key() == key || r.Values().Has(value)) {
					distances[key+"="+value] = d
				}
			}
		}
	}
	return nearest(distances)
}

// Similar returns the candidates that are spelled most like name.
func Similar(name string, candidates []string) []string {
	distances := map[string]int{}
	for _, c := range candidates {
		if d, similar := spellingDistance(name, c); similar {
			distances[c] = d
		}
	}
	return nearest(distances)
}

// nearest returns up to three of the names that have the smallest distance.
func nearest(distances map[string]int) []string {
	if len(distances) == 0 {
		return nil
	}
	smallest := slices.Min(slices.Collect(maps.Values(distances)))
	all := slices.DeleteFunc(slices.Sorted(maps.Keys(distances)), func(name string) bool { return distances[name] > smallest })
	return all[:min(len(all), 3)]
}

// spellingDistance reports whether typed is a misspelling or the beginning of name, and how different the two are.
func spellingDistance(typed, name string) (distance int, similar bool) {
	const maxEdits, longName = 2, 6
	limit := 1
	if len(typed) >= longName {
		limit = maxEdits
	}
	if max(len(typed)-len(name), len(name)-len(typed)) <= limit {
		if d := editDistance(strings.ToLower(typed), name); d <= limit {
			return d, true
		}
	}
	return maxEdits + 1, strings.HasPrefix(name, typed)
}

// editDistance returns the number of insertions, deletions, substitutions and swaps of adjacent bytes that turn a into
// b (the optimal string alignment distance).
func editDistance(a, b string) int {
	d := make([][]int, len(a)+1) // d[i][j] is the distance between a[:i] and b[:j]
	for i := range d {
		d[i] = make([]int, len(b)+1)
		for j := range d[i] {
			switch {
			case i == 0 || j == 0:
				d[i][j] = i + j
			case a[i-1] == b[j-1]:
				d[i][j] = d[i-1][j-1]
			default:
				d[i][j] = 1 + min(d[i-1][j], d[i][j-1], d[i-1][j-1])
				if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
					d[i][j] = min(d[i][j], 1+d[i-2][j-2])
				}
			}
		}
	}
	return d[len(a)][len(b)]
}
