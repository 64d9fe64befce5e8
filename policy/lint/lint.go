// Package lint finds mistakes in network policies, for `kith policy lint`, `diff` and `apply`.
//
// Input: policies, and the objects that declare connections. Output: findings, warnings and the workloads that are
// open. Most findings are connections that an object declares and policy.Decide denies, and have an edit that fixes
// them. Warnings are about policies that allow more than they seem to, or are not applied. They have no edit,
// because it could cut traffic.
//
// Lint guesses what the manifests do not state, so these inputs can cause a false finding or warning:
//   - A workload only displays a URL, or dials only pod IPs and needs no DNS.
//   - A service mesh tunnels the connection through another port.
//   - The policy that allows the connection is not in the input, or the user may not read it.
//   - An Ingress has no class, and the input has another proxy but not its controller.
//   - A proxy or scraper runs in its backend's namespace under a compound name such as proxyserver.
//   - The pods are not in the input, and their selector is one letter away from a workload's label (api and app).
//   - The pods are not in the input, one rule has only "from", and the next has only "ports".
//   - A rule for 0.0.0.0/0 stands beside a narrower rule, and serves hosts that no manifest names.
//
// Workloads of different kinds with the same name and namespace count as one, but both are checked.
//
// Invariants:
//   - A connection counts as denied only if no label, port name or IP that the input lacks could allow it, and no
//     policy that lint cannot read or evaluate.
//   - A finding that is withheld for that reason is listed as a possible denial (possible_denials.go).
//   - One cause gives one finding, because later checks assume that the earlier findings are fixed.
//   - No edit adds, extends or activates a rule without peers (unsafe_edits.go).
//   - A finding contains no part of a configuration value except a host and a port.
//
// Out of scope: reading objects (cli/manifest) and printing (cli/lintcmd/lintreport).
package lint

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/labelindex"
)

// IgnoreKey is the annotation that silences findings about an object. Its value is a comma-separated list of codes.
const IgnoreKey = "kith.network/lint-ignore"

// maxNames limits the names in one list of a message.
const maxNames = 3

// Report is the result of Run.
type Report struct {
	Findings []Finding `json:"findings"`
	// Warnings change the exit code only with --strict.
	Warnings []Finding `json:"warnings,omitempty"`
	// PossibleDenials would be findings if the input had nothing that lint cannot read or evaluate. They have no fix,
	// and do not change the exit code.
	PossibleDenials []Finding `json:"possibleDenials,omitempty"`
	Policies        int       `json:"policies"` // the number of checked policies
	// UncheckedPolicies counts the policies that were read, but belong to another plugin or are not enforced.
	UncheckedPolicies int `json:"uncheckedPolicies,omitempty"`
	Silenced          int `json:"silenced"` // the number of findings that IgnoreKey removed
	// Workloads and Connections count what was checked. A connection counts if an object declares it, and so does DNS
	// for each workload whose egress is restricted.
	Workloads           int          `json:"workloads"`
	Connections         int          `json:"connections"`
	UnisolatedWorkloads []Unisolated `json:"unisolated,omitempty"` // sorted by namespace
	// SkippedChecks describes what could not be checked.
	SkippedChecks []string `json:"unknown,omitempty"`
	// Repository is set if the input was split into parts.
	Repository *Repository `json:"repository,omitempty"`
	// unmatchedSelectors is the set of the pod selectors whose pods may be outside the input.
	unmatchedSelectors map[string]bool
}

// Finding is one mistake.
type Finding struct {
	Code Code `json:"code"`
	Location
	Message    string      `json:"message"`
	Connection *Connection `json:"connection,omitempty"`
	// AlsoDenied lists the other connections that are denied for the same cause.
	AlsoDenied []Connection `json:"alsoDenied,omitempty"`
	// Edits fix the mistake together. Advice describes any part of the fix that only the user can decide.
	Edits  []Edit `json:"edits,omitempty"`
	Advice string `json:"advice,omitempty"`
	// Alternatives names those that have the finding, unless all alternatives with its file do.
	Alternatives []string `json:"alternatives,omitempty"`
	// key tells the findings of one code and object apart. It does not depend on lines or on the order of rules.
	// It is nil, a string or a struct of keys.go.
	key any
	// cause, if set, is equal for the findings that are reported as one. It is a struct of keys.go.
	cause any
	// policies together cause a warning.
	policies []policy.Name
	// isPossible means that an object outside the input may allow the connection.
	isPossible bool
	// hidesPort means that the connection's port may be a password.
	hidesPort bool
}

// Connection is a connection that the policies deny.
type Connection struct {
	From     Endpoint `json:"from"`
	To       Endpoint `json:"to"`
	Protocol string   `json:"protocol"`
	Port     uint16   `json:"port,omitempty"` // the pod's port; 0 if it is unknown
	DeniedAt []string `json:"deniedAt"`       // egress, ingress or both
}

// Endpoint is one end of a Connection. It has no kind or name if the input lacks its pods, and is empty for any client.
type Endpoint struct {
	Kind      string            `json:"kind,omitempty"`
	Namespace string            `json:"namespace,omitempty"`
	Name      string            `json:"name,omitempty"`
	Labels    map[string]string `json:"labels,omitempty"`
	Host      string            `json:"host,omitempty"` // set instead of the other fields for a destination that is no pod
}

// linter holds the indexes and the result of one run. Its maps are keyed by namespace, unless they say otherwise.
type linter struct {
	Input
	report              Report
	namespaceNames      []string // of all namespaces that the input mentions, sorted
	namespaces          map[string]identity.Namespace
	pods                map[string][]pod
	podsByLabel         labelindex.Pods // indexes into pods
	services            map[string][]service
	serviceByName       map[[2]string]service // by namespace and name
	servicesByPod       map[*Workload][]service
	policies            map[string][]policy.Policy // the ClusterNetworkPolicies have the key ""
	policiesByPod       *policyIndex
	fixes               *policyIndex        // what the fixes of the findings so far would allow
	newRules            *policyIndex        // the same for the fixes that add a rule
	lacksPods           map[string]bool     // set if a policy refers to pods that may exist outside the input
	unchecked           map[string][]string // the names of other unknown things, by the text that introduces them
	reportedConnections map[connectionKey]bool
	declaredConnections []declaredConnection
	countedPorts        map[declaration][][]policy.Port // the ports of each counted connection
	hasProxy            map[*Workload]bool              // caches usesProxy
	servedPorts         map[scopePort]bool              // caches mayServe
	neighborClients     map[backendKind][]pod           // caches sameNamespaceClients
	hasMonitors         bool                            // the input has a ServiceMonitor or a PodMonitor
	addOns              []pod                           // the ingress controllers and scrapers
	hasScraper          bool                            // the input has a monitor, or a namespace for monitoring

	missingServices map[Object]bool // caches findMissingServices
}

// Run checks the enforced policies.
func Run(in Input) Report { return mergeReportByCause(withPossibleDenials(runChecks(in), in)) }

// mergeReportByCause reports each cause once.
func mergeReportByCause(r Report) Report {
	r.Findings, r.Warnings = mergeByCause(r.Findings), mergeByCause(r.Warnings)
	return r
}

func runChecks(in Input) Report {
	l := newLinter(in)
	l.findDenials()
	l.findOpenTraffic()
	l.summarizeIsolation()
	l.report.SkippedChecks = l.unknown()
	return l.report
}

// findDenials runs the checks that give findings, and returns those. A denial can have several explanations, such as a
// wrong port in a rule and a denied address. The checks run from the most specific explanation to the least, and each
// fix removes the denial for the rest.
func (l *linter) findDenials() []Finding {
	l.checkEachPolicy(l.checkManifest, l.checkSelectors, l.checkPorts, l.checkServiceIPs)
	l.checkPriorities()
	if !l.HasUnreadForeignPolicies {
		l.checkDNS()
		l.checkAPIServer()
		l.checkAddresses()
		l.checkChartValues()
		for _, db := range l.CNPGClusters {
			l.checkDatabase(db)
		}
		l.checkBackends()
		l.checkEachPolicy(l.checkOneSidedRules, l.checkUndeclaredPorts)
	}
	slices.SortStableFunc(l.report.Findings, compareLocations)
	return l.report.Findings
}

// findOpenTraffic runs the checks that give warnings. They use the results of findDenials, but not those of each other.
func (l *linter) findOpenTraffic() {
	l.declareOutsideClients()
	l.checkEachPolicy(l.checkUnprotected, l.checkVoidRules, l.checkEmptyLists, l.checkVoidExceptions, l.checkSplitPeers, l.checkNamespaceSpelling)
	// A selector that is known to be wrong needs no warning.
	l.report.Warnings = slices.DeleteFunc(l.report.Warnings, func(w Finding) bool {
		return slices.ContainsFunc(l.report.Findings, func(f Finding) bool { return f.Code == SelectorMatchesNone && f.Location == w.Location })
	})
	l.checkReceivingNodes()
	slices.SortStableFunc(l.report.Warnings, compareLocations)
}

func (l *linter) checkEachPolicy(checks ...func(policy.Policy)) {
	for _, check := range checks {
		for _, p := range l.Cluster.Policies {
			check(p)
		}
	}
}

func compareLocations(a, b Finding) int {
	return cmp.Or(cmp.Compare(a.File, b.File), cmp.Compare(a.Line, b.Line), cmp.Compare(a.Object.Namespace, b.Object.Namespace))
}

// NewFindings returns the findings of after that before does not have.
func NewFindings(before, after Input) []Finding {
	found := newLinter(after).findDenials()
	if len(found) == 0 {
		return nil
	}
	// The connection identifies a finding whose object was renamed, as kustomize does with each changed ConfigMap.
	wasFound, wasDenied := map[findingID]bool{}, map[connectionKey]bool{}
	for _, f := range newLinter(before).findDenials() {
		wasFound[f.id()] = true
		if f.Code == AddressDenied {
			wasDenied[f.Connection.key()] = true
		}
	}
	return mergeByCause(slices.DeleteFunc(found, func(f Finding) bool {
		isOldConnection := f.Code == AddressDenied && wasDenied[f.Connection.key()]
		return isOldConnection || wasFound[f.id()]
	}))
}

// findingID identifies a finding in different versions of the input.
type findingID struct {
	object Object
	code   Code
	key    any
}

func (f Finding) id() findingID { return findingID{f.Object, f.Code, f.key} }

func newLinter(in Input) *linter {
	l := &linter{
		Input: in, report: Report{Findings: []Finding{}, Policies: len(in.Cluster.Policies), unmatchedSelectors: map[string]bool{}},
		namespaces: map[string]identity.Namespace{}, pods: map[string][]pod{}, services: map[string][]service{},
		policies: map[string][]policy.Policy{}, fixes: newPolicyIndex(), lacksPods: map[string]bool{}, unchecked: map[string][]string{},
		servicesByPod: map[*Workload][]service{}, reportedConnections: map[connectionKey]bool{}, hasProxy: map[*Workload]bool{},
		newRules: newPolicyIndex(), countedPorts: map[declaration][][]policy.Port{}, policiesByPod: newPolicyIndex(),
		podsByLabel: labelindex.Pods{}, servedPorts: map[scopePort]bool{},
		neighborClients: map[backendKind][]pod{}, serviceByName: map[[2]string]service{},
	}
	l.report.UncheckedPolicies = in.ForeignPolicyCount + len(in.Cluster.Audited)
	names := map[string]bool{}
	for _, ns := range in.Cluster.Namespaces {
		l.namespaces[ns.Name], names[ns.Name] = ns, true
	}
	for _, p := range in.Cluster.Policies {
		l.policies[p.Namespace], names[p.Namespace] = append(l.policies[p.Namespace], p), true
	}
	for _, namespace := range slices.Sorted(maps.Keys(l.policies)) { // the ClusterNetworkPolicies come first
		for _, p := range l.policies[namespace] {
			l.policiesByPod.add(p)
		}
	}
	for i, w := range in.Workloads {
		ns := w.Pod.Namespace
		l.podsByLabel.Add(len(l.pods[ns]), ns, w.Pod.Labels)
		l.pods[ns], names[ns] = append(l.pods[ns], l.newPod(w.Pod, &in.Workloads[i])), true
	}
	for _, s := range in.Services {
		resolved := l.newService(s)
		l.services[s.Object.Namespace] = append(l.services[s.Object.Namespace], resolved)
		if _, isRepeated := l.findService(s.Object.Namespace, s.Object.Name); !isRepeated {
			l.serviceByName[[2]string{s.Object.Namespace, s.Object.Name}] = resolved
		}
		for _, p := range resolved.backends {
			l.servicesByPod[p.workload] = append(l.servicesByPod[p.workload], resolved)
		}
	}
	if in.OnlyNamespace != "" {
		l.report.Policies = len(l.policies[in.OnlyNamespace]) + len(l.policies[""])
	}
	delete(names, "")
	l.namespaceNames = slices.Sorted(maps.Keys(names))
	l.addOns = l.findAddOns()
	l.hasMonitors = slices.ContainsFunc(l.Backends, func(b BackendRef) bool { return strings.HasSuffix(b.Object.Kind, "Monitor") })
	l.hasScraper = l.hasMonitors || slices.ContainsFunc(l.namespaceNames, scraperWords.occursIn)
	return l
}

// add reports a finding, unless it is silenced on its object or on one of the related objects.
func (l *linter) add(f Finding, related ...Object) {
	if !l.adaptToPlugin(&f) {
		return
	}
	for _, e := range f.Edits {
		related = append(related, e.Object)
	}
	related, f = append(related, f.Object), f.withoutUnsafeEdits()
	if l.OnlyNamespace != "" && !slices.ContainsFunc(related, func(o Object) bool { return o.Namespace == l.OnlyNamespace }) {
		return
	}
	for _, o := range related {
		if l.ignores(o, f.Code) {
			l.report.Silenced++
			return
		}
	}
	switch {
	case f.isPossible:
		l.report.PossibleDenials = append(l.report.PossibleDenials, f)
	case f.Code.IsWarning():
		l.report.Warnings = append(l.report.Warnings, f)
	default:
		l.report.Findings = append(l.report.Findings, f)
	}
}

func (l *linter) ignores(o Object, code Code) bool { return code.isListedIn(l.IgnoreAnnotations[o]) }

func (l *linter) locate(p policy.Policy, field string) Location {
	return l.Policies[p.Key()].Locate(field)
}

// addUnknown adds a name to the list in Report.SkippedChecks that starts with the given text.
func (l *linter) addUnknown(text, name string) {
	l.unchecked[text] = append(l.unchecked[text], name)
}

func (l *linter) unknown() (texts []string) {
	for _, f := range l.ForeignPolicies {
		if f.OnlyDenies {
			l.addUnknown("which pods are isolated by", f.String())
		} else {
			l.addUnknown("connections that may be allowed by", f.String())
		}
	}
	for _, p := range l.Cluster.Audited {
		l.addUnknown("policies that are not enforced:", p.Key().String())
	}
	for namespace := range l.lacksPods {
		l.addUnknown("pods that are not in the input, in "+phrase.Plural(len(l.lacksPods), "namespace"), namespace)
	}
	for _, w := range l.Workloads {
		for _, use := range w.ConfigMaps {
			_, found := l.ConfigMaps[Object{"ConfigMap", w.Pod.Namespace, use.Name}]
			if !found && w.File != "" && !strings.HasSuffix(use.Name, ".crt") {
				l.addUnknown("ConfigMaps that are not in the input:", w.Pod.Namespace+"/"+use.Name)
			}
		}
	}
	for _, text := range slices.Sorted(maps.Keys(l.unchecked)) {
		names := slices.Compact(slices.Sorted(slices.Values(l.unchecked[text])))
		texts = append(texts, text+" "+phrase.ListWithOthers(names, maxNames))
	}
	return append(texts, l.UnreadInputs...)
}
