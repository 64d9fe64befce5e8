package manifest

import (
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/kithnet/kith/internal/phrase"
)

// assumptions records what was filled in because manifests usually lack it.
type assumptions struct {
	pods, ips  int
	namespaces []string
}

// assumptionsNote summarizes the assumptions about two versions in at most one note.
func assumptionsNote(before, after assumptions) (note noteList) {
	var parts []string
	if before.pods+after.pods > 0 {
		parts = append(parts, "pods from the workloads' templates")
	}
	if before.ips+after.ips > 0 {
		parts = append(parts, "pod IPs from --pod-cidr (ipBlock results may differ)")
	}
	if names := slices.Compact(slices.Sorted(slices.Values(slices.Concat(before.namespaces, after.namespaces)))); len(names) > 0 {
		const maxNames = 5
		parts = append(parts, "only the name label on namespace "+phrase.ListWithOthers(names, maxNames))
	}
	if len(parts) > 0 {
		note.add("assumed %s", strings.Join(parts, "; "))
	}
	return note
}

// locationSuffix matches the end of a result of sourceObject.describe.
var locationSuffix = regexp.MustCompile(` \(.*:\d+\)$`)

// mergeNotes gives both versions the same omissions. An object or file that both have is listed once, with its location
// in the new version. It also drops the notes that tell the reviewer of a change nothing.
func mergeNotes(before, after *inputNotes, roots [2]string) {
	identify := func(version int, description string) string {
		if locationSuffix.MatchString(description) {
			return locationSuffix.ReplaceAllString(description, "")
		}
		return relativeName(roots[version], description)
	}
	union := func(old, later []string) []string {
		remains := map[string]bool{}
		for _, description := range later {
			remains[identify(1, description)] = true
		}
		return append(slices.DeleteFunc(old, func(description string) bool { return remains[identify(0, description)] }), later...)
	}
	for _, lists := range [][2]*[]string{
		{&before.foreignPolicies, &after.foreignPolicies}, {&before.embeddedPolicies, &after.embeddedPolicies},
		{&before.unreadWorkloads, &after.unreadWorkloads}, {&before.unreadFiles, &after.unreadFiles}, {&before.skippedPaths, &after.skippedPaths},
	} {
		*lists[1] = union(*lists[0], *lists[1])
		*lists[0] = *lists[1]
	}
	for kind, old := range before.omittedByKind {
		after.omittedByKind[kind] = union(old, after.omittedByKind[kind])
	}
	before.omittedByKind = after.omittedByKind
	for _, n := range []*inputNotes{before, after} {
		clear(n.ignoredKinds)
		n.emptyFiles = slices.DeleteFunc(n.emptyFiles, func(name string) bool { return name == os.DevNull })
	}
}
