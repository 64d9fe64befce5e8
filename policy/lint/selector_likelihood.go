package lint

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/policy"
)

// likelihood says whether a selector that matches nothing is meant for a workload with similar labels. The alternative
// is that it is meant for pods outside the input, which a corrected selector would cut off.
type likelihood int

const (
	contradicted likelihood = iota
	plausible
	confirmed
)

// likelihoodOf weighs the evidence that a selector is meant for a workload. inbound holds the rules that treat it as a
// server.
func (l *linter) likelihoodOf(p pod, wanted labels.Set, inbound policy.Rules) likelihood {
	if p.workload.File == "" {
		return confirmed // a cluster lacks no pods
	}
	var ports []policy.Port
	for _, r := range inbound {
		ports = append(ports, r.Ports...)
	}
	servesRule := slices.ContainsFunc(ports, func(port policy.Port) bool { return l.listensOn(p, port) })
	servesOnlyOthers := len(ports) > 0 && !servesRule && len(p.workload.Ports)+len(l.servicesOf(p)) > 0
	isJob := strings.HasSuffix(p.workload.Object.Kind, "Job")
	// Another workload of that name cannot exist beside this one, and a chart sets no misspelled label.
	hasName := slices.Contains(slices.Collect(maps.Values(wanted)), p.workload.Object.Name)
	intended := correctedLabels(wanted, p.Labels)
	isMisspelled := intended != nil && hasAllKeys(intended, wanted.AsSelector())
	switch {
	case isJob && len(inbound) > 0 && !servesRule:
		return contradicted
	case hasName && !isJob && !servesOnlyOthers:
		return confirmed
	case l.namesMissingService(p.Namespace, wanted):
		return contradicted
	case isJob || servesOnlyOthers:
		if isMisspelled || resembles(wanted, p) {
			return plausible
		}
		return contradicted
	case servesRule || isMisspelled:
		return confirmed
	}
	return plausible
}

// namesMissingService reports whether an address or a route leads to a Service that the namespace lacks, and that is
// named after one of the label values.
func (l *linter) namesMissingService(namespace string, wanted labels.Set) bool {
	if l.missingServices == nil {
		l.missingServices = l.findMissingServices()
	}
	for _, value := range wanted {
		if l.missingServices[Object{"Service", namespace, value}] {
			return true
		}
	}
	return false
}

// findMissingServices returns the Services that an address or a route names and the input lacks. It also has each
// ending of their names, such as db for shop-db.
func (l *linter) findMissingServices() map[Object]bool {
	missing := map[Object]bool{}
	add := func(namespace, name string) {
		if _, found := l.findService(namespace, name); !found {
			for ; name != ""; _, name, _ = strings.Cut(name, "-") {
				missing[Object{"Service", namespace, name}] = true
			}
		}
	}
	addAll := func(addresses []Address) {
		for _, a := range addresses {
			name, rest, _ := strings.Cut(a.Host, ".")
			namespace, _, _ := strings.Cut(rest, ".")
			add(cmp.Or(namespace, a.Object.Namespace), name)
		}
	}
	for _, addresses := range l.ConfigMaps {
		addAll(addresses)
	}
	for _, w := range l.Workloads {
		addAll(w.Addresses)
	}
	for _, b := range l.Backends {
		add(b.Namespace, b.Service)
	}
	return missing
}
