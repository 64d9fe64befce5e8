package lintreport

import (
	"fmt"
	"slices"
	"strings"

	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy/lint"
)

// The limits of the list of open workloads. JSON has all of them.
const (
	maxNamespaces = 10
	maxWorkloads  = 3
)

const nextStep = "Next step: write a first policy (docs/policy/first-policy.md) or, with Kith's agents, draft policies from traffic with kith policy suggest.\n"

// coverage returns the lines that say how much was checked, and which workloads are open.
func coverage(r lint.Report) string {
	var b strings.Builder
	fmt.Fprintf(&b, "Checked %s and %s.\n", phrase.Count(r.Workloads, "workload"), phrase.Count(r.Connections, "connection"))
	if len(r.UnisolatedWorkloads) > 0 {
		b.WriteString("Open, because no policy restricts them:\n")
	}
	for i, u := range r.UnisolatedWorkloads {
		if i == maxNamespaces {
			fmt.Fprintf(&b, "  and workloads in %s; -o json lists all\n", phrase.Count(len(r.UnisolatedWorkloads)-i, "other namespace"))
			break
		}
		b.WriteString(wrap("  "+u.Namespace+": "+describeOpen(u), "    ", lineWidth))
	}
	if r.Policies+r.UncheckedPolicies == 0 && len(r.UnisolatedWorkloads) > 0 && !lacksAllPolicies(r) {
		b.WriteString(nextStep)
	}
	return b.String()
}

func describeOpen(u lint.Unisolated) string {
	var parts []string
	add := func(prefix string, names []string) {
		if len(names) > maxWorkloads && len(names) == u.Workloads {
			parts = append(parts, fmt.Sprintf("%s all %d workloads", prefix, len(names)))
		} else if len(names) > 0 {
			parts = append(parts, prefix+" "+phrase.ListWithOthers(names, maxWorkloads))
		}
	}
	if slices.Equal(u.Ingress, u.Egress) {
		add("ingress and egress of", u.Ingress)
	} else {
		add("ingress of", u.Ingress)
		add("egress of", u.Egress)
	}
	add("the host network of", u.HostNetwork)
	return strings.Join(parts, "; ")
}
