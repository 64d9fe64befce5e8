package repository

import (
	"bytes"
	"cmp"
	"errors"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/cli/internal/input"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/lint"
)

// maxPaths limits the paths in the description of one kind of gap.
const maxPaths = 3

// allNamespaces is used if the namespace is not known.
const allNamespaces = ""

// gap is a piece of the repository that lint does not see.
type gap struct {
	reason string // introduces a list of paths
	path   string
	// hasPolicies means that the files contain policies.
	hasPolicies bool
	// isUnreadable means that the path cannot be opened. That is no evidence of any object.
	isUnreadable bool
	// podsIn lists the namespaces that may lack pods, with the policies of those pods. policiesIn lists the namespaces
	// that may lack any policy.
	podsIn, policiesIn []string
}

// addTo tells lint what the gap may contain.
func (g gap) addTo(in *lint.Input) {
	for _, namespace := range g.podsIn {
		installer := lint.PodGenerator{Object: lint.Object{Kind: "Directory", Name: g.path}, IsInstaller: true, IsUnread: true}
		in.PodGenerators[namespace] = append(in.PodGenerators[namespace], installer)
		in.ChartNamespaces[namespace] = true
	}
	for _, namespace := range g.policiesIn {
		name := lint.Object{Kind: "unread policies in namespace", Name: cmp.Or(namespace, "*")}
		for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
			in.ForeignPolicies = append(in.ForeignPolicies, lint.ForeignPolicy{Object: name, Namespace: namespace, Pods: labels.Everything(), Direction: d})
		}
	}
}

// Patterns that guess what a file contains which cannot be parsed or rendered.
var (
	policyText        = regexp.MustCompile(`(?m)^[\s{"'-]*kind["']?:[\s"']*\w*NetworkPolicy\b|, kind: \w*NetworkPolicy\b`)
	clusterPolicyText = regexp.MustCompile(`kind\W+\w*(Cluster|Global|Admin)\w*NetworkPolicy\b`)
	workloadText      = regexp.MustCompile(`(?m)^[\s"']*kind\W+(Pod|Deployment|StatefulSet|DaemonSet|(Cron)?Job|Rollout)\b`)
	namespaceText     = regexp.MustCompile(`(?m)(?:^|[{,])[ \t"]*namespace"?:[ \t"']*([^\s"',}]+)`)
	placeholderText   = regexp.MustCompile(`ENC\[|\{\{|\{%|\$[({A-Za-z_]|<[\w -]+>|__\w+__|%\w+%|\b[A-Z]{2,}_[A-Z_]{2,}\b`)
	namespaceName     = regexp.MustCompile(`^[a-z0-9-]+$`)
	commentText       = regexp.MustCompile(`(?m)(^|\s)#.*`)
	// enforcedText matches a document that is meant to be a policy that Kith enforces, and does not only embed one.
	enforcedText = regexp.MustCompile(`(?ims)^( ?kind| {0,4}"kind"):[ "']*((Cluster)?NetworkPolic|NodeFirewall|EgressGateway)|^apiVersion: networking\.k8s\.io/.*podSelector`)
)

// fallbackNamespaces gives the namespaces of unread objects that have none, and of those that have a variable.
type fallbackNamespaces struct{ unset, variable string }

// gapOfFiles returns the gap for files that were not rendered or read.
func gapOfFiles(files []string, p fallbackNamespaces) (g gap) {
	for _, name := range files {
		data, _ := input.ReadFile(name, input.MaxDocument) // an unreadable file is no evidence
		g.addContents(data, p)
	}
	return g
}

// gapOfValidationErrors returns the gap for the documents of data in which parseObjects found an error. It also returns
// the errors in policies that have no placeholder.
func gapOfValidationErrors(data []byte, err error, p fallbackNamespaces) (g gap, invalidPolicies []error) {
	joined, isJoined := err.(interface{ Unwrap() []error })
	if !isJoined {
		g.addContents(data, p)
		return g, nil
	}
	lines, end := bytes.SplitAfter(data, []byte("\n")), 0
	for _, each := range joined.Unwrap() {
		m, isValidationError := errors.AsType[*manifest.ValidationError](each)
		if !isValidationError || m.Line <= end || m.Line > len(lines) {
			continue
		}
		start := m.Line - 1
		for start > 0 && !bytes.HasPrefix(lines[start-1], []byte("---")) {
			start--
		}
		for end = m.Line; end < len(lines) && !bytes.HasPrefix(lines[end], []byte("---")); {
			end++
		}
		document := commentText.ReplaceAll(bytes.Join(lines[start:end], nil), nil)
		if g.addContents(document, p); enforcedText.Match(document) && !placeholderText.Match(document) {
			invalidPolicies = append(invalidPolicies, m)
		}
	}
	return g, invalidPolicies
}

// addContents adds what a text may contain.
func (g *gap) addContents(text []byte, p fallbackNamespaces) {
	var namespaces []string
	for _, match := range namespaceText.FindAllSubmatch(text, -1) {
		namespaces = append(namespaces, p.resolve(string(match[1])))
	}
	if len(namespaces) == 0 {
		namespaces = []string{p.unset}
	}
	if workloadText.Match(text) {
		g.podsIn = sortedSet(append(g.podsIn, namespaces...))
	}
	if clusterPolicyText.Match(text) {
		namespaces = []string{allNamespaces}
	}
	if policyText.Match(text) {
		g.hasPolicies, g.policiesIn = true, sortedSet(append(g.policiesIn, namespaces...))
	}
}

// resolve returns the namespace for the value of a field. A value such as <namespace> marks an example for people to
// copy, and is no variable.
func (p fallbackNamespaces) resolve(value string) string {
	switch {
	case namespaceName.MatchString(value):
		return value
	case strings.HasPrefix(value, "<"):
		return p.unset
	}
	return p.variable
}

func (g gap) isRelevant() bool { return len(g.podsIn)+len(g.policiesIn) > 0 }

func (g gap) withReason(reason, path string) gap {
	g.reason, g.path = reason, path
	return g
}

// describeGaps returns one text for each reason. The gaps with policies come first.
func describeGaps(gaps []gap) (texts []string) {
	var reasons []string
	paths := map[string][]string{}
	for _, hasPolicies := range []bool{true, false} {
		for _, g := range gaps {
			if g.hasPolicies != hasPolicies || slices.Contains(paths[g.reason], g.path) {
				continue
			}
			if paths[g.reason] == nil {
				reasons = append(reasons, g.reason)
			}
			paths[g.reason] = append(paths[g.reason], g.path)
		}
	}
	for _, reason := range reasons {
		texts = append(texts, reason+": "+phrase.ListWithOthers(paths[reason], maxPaths))
	}
	return texts
}

// describeIsolation names the namespaces whose workloads are not listed as open, because a gap may isolate them.
func describeIsolation(gaps []gap) []string {
	var namespaces []string
	for _, g := range gaps {
		namespaces = append(namespaces, g.policiesIn...)
	}
	switch namespaces = sortedSet(namespaces); {
	case len(namespaces) == 0:
		return nil
	case namespaces[0] == allNamespaces:
		return []string{"which workloads are open"}
	}
	return []string{"which workloads are open, in " + phrase.Plural(len(namespaces), "namespace") + " " + phrase.ListWithOthers(namespaces, maxPaths)}
}

func sortedSet(names []string) []string { return slices.Compact(slices.Sorted(slices.Values(names))) }
