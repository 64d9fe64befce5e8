package manifest

import (
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/lint"
)

// finish completes the cluster with the namespaces, pods and IPs that the manifests lack, and returns the result with
// its notes. When two versions of the manifests are compared, other holds the other version, so that placeholder IPs
// agree. Otherwise other is empty.
func (r *reader) finish(podCIDRs []netip.Prefix, other *objectSet) Manifests {
	notes := r.notes.omissions()
	notes.addList("empty input", r.notes.emptyFiles)
	if r.decoder.defaultNamespace == "default" && r.objects.usesOtherNamespaces("default") {
		notes.addCount("objects without metadata.namespace, assigned to namespace default (change with -n)", r.notes.defaultedCount)
	}
	routineNotes, givenPods := &notes, len(r.objects.pods)
	if r.unevaluated != nil {
		routineNotes = new(noteList) // ReadVersions summarizes r.notes.assumed instead
	}
	*routineNotes = append(*routineNotes, r.objects.addPlaceholderPods(r.decoder.isOwnerInInput, r.unevaluated.addTemplate)...)
	r.objects.sortObjects()
	r.notes.assumed = assumptions{pods: len(r.objects.pods) - givenPods, namespaces: r.objects.addMissingNamespaces()}
	routineNotes.addList("namespaces without a manifest, assumed to have only their name label", r.notes.assumed.namespaces)
	notes.addList("audit mode and enforcement periods that are ignored, because policy.tenantAudit is false", r.objects.ignoredAuditAnnotations())
	notes.addList(`labels without a value, evaluated as "" (kubectl apply drops them, so that the selector matches more)`, slices.Sorted(slices.Values(r.notes.nullLabels)))
	r.applySizeLimit()
	now := time.Now()
	r.objects.cluster = r.objects.cluster.SeparateUnenforced(now)
	r.reportDomainLimit()
	notes.addList("policies in audit mode (not enforced)", policyNames(r.objects.cluster.Audited, now))
	notes.addList("policies that are always enforced because enforce-from or enforce-until is invalid", r.notes.invalidEnforcementWindows)
	notes.addList("enforced because "+identity.ModeKey+" is neither audit nor enforce", r.notes.unknownModes)
	assigned, err := r.objects.assignPlaceholderIPs(podCIDRs, other)
	if err != nil {
		r.decoder.validationErrors = append(r.decoder.validationErrors, err)
	}
	r.notes.assumed.ips = assigned
	routineNotes.addCount("pods without status.podIP, given placeholder IPs from --pod-cidr (ipBlock results may differ in the cluster)", assigned)
	notes.addCount("skipped pods that have no IP yet", r.objects.dropPodsWithoutIP())
	notes.addList("invalid objects stored in the cluster", r.notes.toleratedErrors)
	notes.addList("objects with placeholders, whose values were not validated", slices.Sorted(slices.Values(r.notes.withPlaceholders)))
	found := Manifests{Sources: r.objects.sources, InvalidPolicies: r.objects.invalidPolicies, Omissions: r.notes.omissions(), OmittedKinds: r.notes.omittedKinds()}
	found.EgressGateways = r.objects.gateways
	found.MaxElements = r.maxElements()
	found.NodeFirewalls = slices.SortedFunc(slices.Values(r.objects.firewalls), func(a, b NodeFirewall) int { return strings.Compare(a.Name, b.Name) })
	finished, superseded := r.objects.buildEndpoints(&found)
	notes.addCount("skipped terminated pods", finished)
	for _, name := range superseded {
		notes.add("pod %s is skipped because a newer pod has its IP", name)
	}
	notes.addCount("hostNetwork pods, shown in a matrix only when selected by name", len(found.HostNetworkEndpoints))
	slices.Sort(r.notes.nonManifests)
	notes.addList("skipped documents without kind or apiVersion", r.notes.nonManifests)
	notes.addCount("ignored identical duplicates of objects", r.notes.duplicateCount)
	notes.addList("rules that have no effect because policyTypes omits their direction", r.notes.ineffectiveRules)
	r.objects.addMissingAPIServer(other)
	notes = append(notes, APIServerNotes(r.objects.cluster)...)
	lint.Notes(r.objects.cluster, podCIDRs, notes.addList)
	notes = append(notes, r.notes.ignored()...)
	found.Services = r.objects.resolveServices(slices.Concat(found.Endpoints, found.HostNetworkEndpoints))
	found.Catalog, found.Lint = r.objects.catalog(), r.finishLint(r.notes.assumed.namespaces)
	found.Frontends = r.frontends.finish()
	found.Lint.Frontends, found.Suggest = found.Frontends, r.suggest
	found.Suggest.Placeholders = r.objects.placeholders()
	found.Cluster, found.Notes = r.objects.cluster, notes
	return found
}

func policyNames(all []policy.Policy, now time.Time) (names []string) {
	for _, p := range all {
		name := p.Key().String()
		if window := p.Window.Describe(now); window != "" {
			name += " (" + window + ")"
		}
		names = append(names, name)
	}
	return names
}
