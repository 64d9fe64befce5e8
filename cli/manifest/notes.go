package manifest

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/internal/kinds"
	"github.com/kithnet/kith/internal/phrase"
)

// inputNotes collects what was skipped, defaulted or tolerated in the input. reader.finish turns it into text.
type inputNotes struct {
	// These fields describe the input that Manifests.Omissions lists.
	foreignPolicies, embeddedPolicies, unreadWorkloads, unreadFiles, skippedPaths []string
	// omittedByKind describes the objects of each entry of Manifests.OmittedKinds.
	omittedByKind map[string][]string

	assumed        assumptions
	emptyFiles     []string
	nonManifests   []string          // FILE:LINE of documents in directories that are not Kubernetes objects
	ignoredKinds   map[string]int    // number of ignored objects, by kind
	unknownKinds   map[string]int    // the same for the kinds that are not known to be irrelevant
	unknownFields  map[string]string // FILE:LINE of the first occurrence of each ignored field, by "KIND FIELD"
	duplicateCount int               // number of objects that are identical to an earlier object
	defaultedCount int               // number of objects that specify no namespace

	ineffectiveRules          []string // rules of policies whose policyTypes omits the rules' direction
	unknownModes              []string // objects whose kith.network/mode annotation is neither audit nor enforce
	invalidEnforcementWindows []string
	nullLabels                []string // labels without a value in the selectors of NetworkPolicies
	toleratedErrors           []string // errors in objects that the API server has already accepted
	withPlaceholders          []string // objects that are not evaluated, and have a value such as ${NAME}
}

func newInputNotes() *inputNotes {
	return &inputNotes{omittedByKind: map[string][]string{}, ignoredKinds: map[string]int{}, unknownKinds: map[string]int{}, unknownFields: map[string]string{}}
}

// omit records that an object of Kith's API group is not evaluated.
func (n *inputNotes) omit(kind, description string) {
	n.omittedByKind[kind] = append(n.omittedByKind[kind], description)
}

func (n *inputNotes) omittedKinds() []string { return slices.Sorted(maps.Keys(n.omittedByKind)) }

// omissions lists the input that may affect connections and was not evaluated.
func (n *inputNotes) omissions() (out noteList) {
	sorted := func(names []string) []string { return slices.Sorted(slices.Values(names)) }
	out.addList("policies of another network plugin, which Kith does not enforce", sorted(n.foreignPolicies))
	for _, name := range n.omittedKinds() {
		what := "objects of the unknown type " + name
		if k, known := kinds.Find(name); known {
			what = k.Plural + ", " + k.Limitation
		}
		out.addList(what, sorted(n.omittedByKind[name]))
	}
	out.addList("policies inside other objects or values (render them first)", sorted(n.embeddedPolicies))
	out.addList("custom workloads whose pods are missing from the result (add the pods to the input)", sorted(n.unreadWorkloads))
	out.addList("skipped files that are encrypted or are not valid YAML or JSON", sorted(n.unreadFiles))
	out.addList("hidden files, templates and linked directories (name or render them to include them)", sorted(n.skippedPaths))
	return out
}

// ignored lists the kinds and fields that were skipped.
func (n *inputNotes) ignored() (notes noteList) {
	notes.addCounts("ignored kinds that do not affect network policy", n.ignoredKinds)
	notes.addCounts("ignored kinds whose controllers may create pods or policies", n.unknownKinds)
	for _, field := range slices.Sorted(maps.Keys(n.unknownFields)) {
		notes.add("%s: ignored unknown field %s", n.unknownFields[field], field)
	}
	return notes
}

type noteList []string

func (n *noteList) add(format string, args ...any) {
	*n = append(*n, escapeNewlines(fmt.Sprintf(format, args...)))
}

func (n *noteList) addCount(what string, number int) {
	if number > 0 {
		n.add("%s: %d", what, number)
	}
}

func (n *noteList) addCounts(what string, byName map[string]int) {
	var counts []string
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		counts = append(counts, fmt.Sprintf("%s %d", name, byName[name]))
	}
	if len(counts) > 0 {
		n.add("%s: %s", what, strings.Join(counts, ", "))
	}
}

// addList adds a note that lists the first few names, unless there are none.
func (n *noteList) addList(what string, names []string) {
	if len(names) == 0 {
		return
	}
	const maxNames = 5
	n.add("%s: %s", what, phrase.ListWithOthers(names, maxNames))
}
