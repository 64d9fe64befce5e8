package manifest

import (
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/kithnet/kith/cli/internal/input"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/lint"
)

// A skipped file may have the policy that allows a connection. Lint therefore treats what it can read of such a policy
// like a policy of another plugin.

var (
	documentSeparator = regexp.MustCompile(`(?m)^---.*$`)
	// skippedPolicyText matches a policy's kind or, if SOPS has encrypted the kind, a key that only a policy has.
	skippedPolicyText = regexp.MustCompile(`(?m)^[^#\n]*\bkind\W+\w*NetworkPolicy|(?s:\bkind\W+ENC\[.*\b(pod|endpoint)Selector\b)`)
	// templateLine matches a directive that can add or remove lines, and templateValue an expression within a line.
	templateLine  = regexp.MustCompile(`(?m)^[ \t]*(\{\{.*\}\}|\{%.*%\}|%\{.*\}|<%.*%>|#@.*)[ \t\r]*$`)
	templateValue = regexp.MustCompile(`\{\{.*?\}\}|\$\{.*?\}|<%.*?%>`)
)

// collectSkippedPath records the policies in a file or a linked directory that is not read as manifests.
func (r *reader) collectSkippedPath(path string) {
	if r.lint == nil || slices.Contains(strings.Split(filepath.ToSlash(path), "/"), ".github") {
		return
	}
	names := []string{path}
	if isDirectory(path) {
		names = relevantFiles(path + string(filepath.Separator))
	}
	for _, name := range names {
		if data, err := input.ReadFile(name, input.MaxManifests); err == nil {
			r.collectSkippedFile(name, data)
		} else {
			r.addSkippedPolicies(name, anyPolicy(lint.Object{}))
		}
	}
}

// collectSkippedFile records the policies in a template, or in a hidden, encrypted or invalid file.
func (r *reader) collectSkippedFile(name string, data []byte) {
	if r.lint == nil {
		return
	}
	if input.IsCiphertext(data) {
		ending := strings.ToLower(filepath.Join(filepath.Base(filepath.Dir(name)), filepath.Base(name)))
		if !slices.ContainsFunc(lint.SecretFileWords(), func(word string) bool { return strings.Contains(ending, word) }) {
			r.addSkippedPolicies(name, anyPolicy(lint.Object{}))
		}
		return
	}
	for _, document := range documentSeparator.Split(string(data), -1) {
		if skippedPolicyText.MatchString(document) {
			r.addSkippedPolicies(name, skippedPolicies(document))
		}
	}
}

func (r *reader) addSkippedPolicies(file string, all []lint.ForeignPolicy) {
	if r.lintFileName != nil {
		file = r.lintFileName(file)
	}
	for _, f := range all {
		f.File = escapeNewlines(file)
		r.lint.ForeignPolicies = append(r.lint.ForeignPolicies, f)
	}
}

// skippedPolicies returns what a document that mentions a policy may allow.
func skippedPolicies(document string) (all []lint.ForeignPolicy) {
	const unknownValue = "$$unknown" // no valid name or label
	const maxBytes = 1 << 20         // parsing takes many times the text's size in memory
	text := templateValue.ReplaceAllString(templateLine.ReplaceAllString(document, ""), unknownValue)
	var root yaml.Node
	if len(text) > maxBytes || yaml.Unmarshal([]byte(text), &root) != nil {
		return anyPolicy(lint.Object{})
	}
	nodes := policyNodes(&root)
	if len(nodes) == 0 {
		return anyPolicy(lint.Object{})
	}
	hasDirectives := templateLine.MatchString(document)
	for _, node := range nodes {
		o := lintObject{lint.Object{Kind: textAt(node, "kind"), Name: textAt(node, "metadata.name")}, sourceObject{node: node}}
		// The tool that applies the file may supply the namespace, and a directive may choose between two.
		namespace := textAt(node, "metadata.namespace")
		mayVary := hasDirectives && strings.Count(text, "namespace:") > 1
		if len(validation.IsDNS1123Label(namespace)) == 0 && !mayVary && !isClusterScopedKind(o.Kind) {
			o.Namespace = namespace
		}
		if hasDirectives {
			all = append(all, anyPolicy(o.Object)...)
		} else {
			all = append(all, o.foreignPolicies()...)
		}
	}
	return all
}

// policyNodes returns the policies at or below a node, such as those of a List or an Ansible task.
func policyNodes(node *yaml.Node) (all []*yaml.Node) {
	if node.Kind == yaml.MappingNode {
		if kind := stringField(node, "kind"); strings.HasSuffix(kind, "NetworkPolicy") || strings.HasPrefix(kind, "ENC[") {
			return []*yaml.Node{node}
		}
	}
	for _, child := range node.Content {
		all = append(all, policyNodes(child)...)
	}
	return all
}

// anyPolicy returns a policy that may allow anything in the object's namespace, or everywhere if it has none.
func anyPolicy(o lint.Object) (all []lint.ForeignPolicy) {
	for _, d := range []policy.Direction{policy.Ingress, policy.Egress} {
		all = append(all, lint.ForeignPolicy{Object: o, Namespace: o.Namespace, Pods: labels.Everything(), Direction: d})
	}
	return all
}
