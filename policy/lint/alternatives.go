package lint

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
)

// Repository says how a directory was read that is not the manifests of exactly one cluster.
type Repository struct {
	RenderedPaths []string `json:"rendered,omitempty"`     // the directories of the kustomizations and charts
	Alternatives  []string `json:"alternatives,omitempty"` // the names of the clusters, if there are several
	// Groups has the parts that were checked together: kustomizations, charts, and plain files or their directories.
	Groups      [][]string `json:"groups,omitempty"`
	Assumptions []string   `json:"assumed,omitempty"`
	// HasUnreadPolicies means that some policies are in what Report.SkippedChecks lists.
	HasUnreadPolicies bool `json:"hasUnreadPolicies,omitempty"`
	// HasInvalidPolicies means that some of those policies have an error.
	HasInvalidPolicies bool `json:"hasInvalidPolicies,omitempty"`
}

// WarnOfUnlistedPolicy adds the warning for a policy that kustomize does not apply. ignored is the value of the
// policy's IgnoreKey.
func (r *Report) WarnOfUnlistedPolicy(at Location, path, ignored string) {
	if UnlistedPolicy.isListedIn(ignored) {
		r.Silenced++
		return
	}
	r.Warnings = append(r.Warnings, Finding{
		Code: UnlistedPolicy, Location: at, Message: "is not applied, because no kustomization lists " + path,
		Advice: "list it in a kustomization, or name it with a further -f if you apply it in another way",
	})
	slices.SortStableFunc(r.Warnings, compareLocations)
}

// Merger checks the alternative clusters of one repository, and combines their reports. Its zero value is ready for
// use.
type Merger struct {
	// IsUsedElsewhere, if set, reports whether an environment that is no alternative may use a file or directory.
	IsUsedElsewhere func(path string) bool

	report    Report
	findings  []sharedFinding
	indexes   map[findingKey]int // of findings
	policies  map[policy.Name]bool
	workloads map[string]map[string]bool // the names, by namespace
	open      map[string]Unisolated
	clusters  map[string]int   // the number of alternatives with each file, and with each directory of policies
	needs     map[editKey]int  // the number of alternatives that need each edit
	copies    map[position]int // the number of policies that all alternatives make from each manifest

	names     []string            // of all alternatives
	skippedIn map[string][]string // the names of the alternatives with each text of Report.SkippedChecks
	unmatched map[string]bool     // the distinct values of Report.unmatchedSelectors
}

// sharedFinding is a finding with the names of all alternatives that have it.
type sharedFinding struct {
	Finding
	names    []string
	allEdits []Edit // of those alternatives
}

// Alternative is one of the clusters that a repository describes.
type Alternative struct {
	Name  string
	Files []string // without duplicates
	Input Input
	// WiderInput, if set, is Input with further policies and workloads that the cluster may have.
	WiderInput *Input
}

// Add checks an alternative.
func (m *Merger) Add(a Alternative) {
	if m.indexes == nil {
		m.indexes, m.clusters = map[findingKey]int{}, map[string]int{}
		m.needs = map[editKey]int{}
		m.policies, m.open = map[policy.Name]bool{}, map[string]Unisolated{}
		m.workloads, m.copies = map[string]map[string]bool{}, map[position]int{}
		m.skippedIn, m.unmatched = map[string][]string{}, map[string]bool{}
	}
	r := a.run()
	occurrences, needed := map[findingKey]int{}, map[editKey]bool{}
	for _, f := range slices.Concat(r.Findings, r.Warnings, r.PossibleDenials) {
		id := keyAcrossOverlays(f, path.Base(a.Name))
		occurrences[id]++
		id.occurrence = occurrences[id]
		if _, seen := m.indexes[id]; !seen {
			m.indexes[id], m.findings = len(m.findings), append(m.findings, sharedFinding{Finding: f})
		}
		shared := &m.findings[m.indexes[id]]
		shared.names = append(shared.names, a.Name)
		shared.allEdits = append(shared.allEdits, f.Edits...)
		for _, e := range f.Edits {
			needed[e.key()] = true
		}
	}
	for key := range needed {
		m.needs[key]++
	}
	directories := slices.Compact(slices.Sorted(maps.Values(a.Input.PolicyDirectories)))
	for _, file := range slices.Concat(a.Files, directories) {
		m.clusters[file]++
	}
	for _, p := range a.Input.Cluster.Policies {
		m.policies[p.Key()] = true
		m.copies[a.Input.Policies[p.Key()].Locate("").position()]++
	}
	m.addWorkloads(a.Input.Workloads, r.UnisolatedWorkloads)
	// Alternatives share connections and findings, so a sum would count those twice. The report has the maximum.
	m.report.Connections = max(m.report.Connections, r.Connections)
	m.report.Silenced = max(m.report.Silenced, r.Silenced)
	m.report.UncheckedPolicies = max(m.report.UncheckedPolicies, r.UncheckedPolicies)
	m.report.SkippedChecks = append(m.report.SkippedChecks, r.SkippedChecks...)
	for _, text := range r.SkippedChecks {
		m.skippedIn[text] = append(m.skippedIn[text], a.Name)
	}
	m.names = append(m.names, a.Name)
	m.unmatched[fmt.Sprint(r.unmatchedSelectors)] = true
}

// nameAlternatives rewrites a text of Report.SkippedChecks. The checks see one alternative and call it the input, which
// is true only if all alternatives lack the same objects.
func (m *Merger) nameAlternatives(text string) string {
	names := slices.Compact(slices.Sorted(slices.Values(m.skippedIn[text])))
	if len(names) == len(m.names) && len(m.unmatched) == 1 {
		return text
	}
	return strings.Replace(text, "the input", phrase.Plural(len(names), "alternative")+" "+phrase.ListWithOthers(names, maxNames), 1)
}

// run checks the alternative. A finding that the wider input does not confirm becomes a possible denial, and any
// other such result becomes unknown.
func (a Alternative) run() Report {
	r := runChecks(a.Input)
	if a.WiderInput == nil {
		return mergeReportByCause(withPossibleDenials(r, a.Input))
	}
	wider := runChecks(*a.WiderInput)
	confirmed := subjectsOf(slices.Concat(wider.Findings, wider.Warnings))
	isConfirmed := func(f Finding) bool {
		if !confirmed[f.subject()] {
			r.SkippedChecks = append(r.SkippedChecks, "findings that the objects of another alternative would remove: in "+a.Name)
		}
		return confirmed[f.subject()]
	}
	r.PossibleDenials = append(r.PossibleDenials, r.Findings...) // withPossibleDenials removes the confirmed ones
	r.Findings, r.Warnings = filter(r.Findings, isConfirmed), filter(r.Warnings, isConfirmed)
	open := openInBoth(r.UnisolatedWorkloads, wider.UnisolatedWorkloads)
	if !slices.EqualFunc(open, r.UnisolatedWorkloads, Unisolated.isSame) {
		r.SkippedChecks = append(r.SkippedChecks, "workloads that only the policies of another alternative isolate: in "+a.Name)
	}
	r.UnisolatedWorkloads = open
	return mergeReportByCause(withPossibleDenials(r, a.Input))
}

// openInBoth returns the workloads of the first list that the second has too.
func openInBoth(first, second []Unisolated) (both []Unisolated) {
	common := func(a, b []string) []string {
		return filter(a, func(name string) bool { return slices.Contains(b, name) })
	}
	for _, u := range first {
		for _, other := range filter(second, func(other Unisolated) bool { return other.Namespace == u.Namespace }) {
			u.Ingress, u.Egress = common(u.Ingress, other.Ingress), common(u.Egress, other.Egress)
			if len(u.Ingress)+len(u.Egress)+len(u.HostNetwork) > 0 {
				both = append(both, u)
			}
		}
	}
	return both
}

// findingKey identifies a finding among those of all alternatives.
type findingKey struct {
	code                Code
	file, kind, message string
	line, occurrence    int
	isPossible          bool
}

// keyAcrossOverlays is equal for the findings of two overlays that differ only in their namespace, and in having the
// overlay's name as a prefix or suffix. The key has the whole message, because the report shows only one message for
// equal keys. With only the peer, an overlay that another policy or port denies would lose its reason.
func keyAcrossOverlays(f Finding, overlay string) findingKey {
	message := f.Message
	if ns := f.Object.Namespace; ns != "" {
		message = strings.NewReplacer(ns+"/", "/", "."+ns, ".", "namespace "+ns, "namespace").Replace(message)
	}
	message = strings.NewReplacer(overlay+"-", "", "-"+overlay, "").Replace(message)
	return findingKey{code: f.Code, file: f.File, line: f.Line, kind: f.Object.Kind, message: message, isPossible: f.isPossible}
}

// addWorkloads counts a workload once, and as open if any alternative leaves it open.
func (m *Merger) addWorkloads(workloads []Workload, open []Unisolated) {
	for _, w := range filter(workloads, func(w Workload) bool { return !w.Finished }) {
		if m.workloads[w.Pod.Namespace] == nil {
			m.workloads[w.Pod.Namespace] = map[string]bool{}
		}
		m.workloads[w.Pod.Namespace][w.Object.Name] = true
	}
	union := func(a, b []string) []string { return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b)))) }
	for _, u := range open {
		known := m.open[u.Namespace]
		u.Ingress, u.Egress = union(u.Ingress, known.Ingress), union(u.Egress, known.Egress)
		u.HostNetwork = union(u.HostNetwork, known.HostNetwork)
		m.open[u.Namespace] = u
	}
}

// Report returns the combined report.
func (m *Merger) Report() Report {
	r := m.report
	r.Findings, r.Policies = []Finding{}, len(m.policies)
	for _, f := range slices.SortedStableFunc(slices.Values(m.findings), func(a, b sharedFinding) int {
		return cmp.Or(cmp.Compare(a.File, b.File), cmp.Compare(a.Line, b.Line))
	}) {
		if len(f.names) < m.clusters[f.File] {
			f.Alternatives = slices.Sorted(slices.Values(f.names))
		}
		f.Edits = m.combine(f.allEdits)
		if slices.ContainsFunc(f.Edits, func(e Edit) bool { return e.Op == Replace && len(f.names) < m.clusters[e.File] }) {
			f.Edits, f.Advice = nil, "correct the policy in a way that suits the other alternatives that use its file"
		}
		f.Finding = f.withoutUnsafeEdits()
		switch {
		case f.isPossible:
			r.PossibleDenials = append(r.PossibleDenials, f.Finding)
		case f.Code.IsWarning():
			r.Warnings = append(r.Warnings, f.Finding)
		default:
			r.Findings = append(r.Findings, f.Finding)
		}
	}
	for _, namespace := range slices.Sorted(maps.Keys(m.workloads)) {
		r.Workloads += len(m.workloads[namespace])
		if u, isOpen := m.open[namespace]; isOpen {
			u.Workloads = len(m.workloads[namespace])
			r.UnisolatedWorkloads = append(r.UnisolatedWorkloads, u)
		}
	}
	r.SkippedChecks = distinctPrefixesFirst(r.SkippedChecks)
	for i, text := range r.SkippedChecks {
		r.SkippedChecks[i] = m.nameAlternatives(text)
	}
	return r
}

// combine returns each edit once. An edit goes into a shared file only if all copies of the policy need it, because
// a rule for one environment's clients would admit them to the others too.
func (m *Merger) combine(all []Edit) (edits []Edit) {
	for _, e := range all {
		isUnneededByOthers := e.target() != "" && m.needs[e.key()] < m.clusters[e.target()]
		if e.Op != Create && len(filter(all, e.isSame)) >= m.copies[e.source] && !m.isUsedElsewhere(e.File) {
			e.Directory, isUnneededByOthers = "", false
		}
		if isUnneededByOthers || m.isUsedElsewhere(e.target()) {
			e.replacementAdvice = "correct the policies only for the environments that need it, because others share " + e.target()
		}
		if !slices.ContainsFunc(edits, func(known Edit) bool { return known.isSame(e) && known.Directory == e.Directory }) {
			edits = append(edits, e)
		}
	}
	return edits
}

func (m *Merger) isUsedElsewhere(path string) bool {
	return path != "" && m.IsUsedElsewhere != nil && m.IsUsedElsewhere(path)
}

// target returns the directory or file that an edit changes, or "" if the edit names none.
func (e Edit) target() string { return cmp.Or(e.Directory, e.File) }

// editKey is equal for the edits that make the same change to one target.
type editKey struct {
	target, value string
	at            position
}

func (e Edit) key() editKey { return editKey{e.target(), fmt.Sprint(e.Value), e.position()} }

// distinctPrefixesFirst removes duplicates, and moves a text to the end if an earlier one starts with the same words. A
// reader of only the first entries then sees each kind of text.
func distinctPrefixesFirst(texts []string) []string {
	const leadingWords = 4
	var first, later []string
	seen, seenStarts := map[string]bool{}, map[string]bool{}
	for _, text := range texts {
		words := strings.Fields(text)
		start := strings.Join(words[:min(len(words), leadingWords)], " ")
		switch {
		case seen[text]:
		case seenStarts[start]:
			later = append(later, text)
		default:
			first = append(first, text)
		}
		seen[text], seenStarts[start] = true, true
	}
	return append(first, later...)
}
