package manifest

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/kithnet/kith/cli/internal/output"
)

// Kustomizations, Helm charts and templates are rejected, because they must be rendered first. If they were read
// unrendered, a patch would be mistaken for an object, and objects would have different names, namespaces and labels
// than in the cluster.

func isKustomization(name string) bool {
	return slices.Contains([]string{"kustomization.yaml", "kustomization.yml", "Kustomization"}, filepath.Base(name))
}

// isChart reports whether dir is a Helm chart.
func isChart(dir string) bool {
	if _, err := os.Stat(filepath.Join(dir, "Chart.yaml")); err != nil {
		return false
	}
	return isDirectory(filepath.Join(dir, "templates"))
}

func kustomizationError(file string) *ValidationError {
	return &ValidationError{File: file, Line: 1, Problem: fmt.Sprintf("is a kustomization, which must be rendered first: kubectl kustomize %s%s", output.ShellQuotePath(filepath.Dir(file)), pipeAdvice)}
}

func helmChartError(dir string) *ValidationError {
	return &ValidationError{File: filepath.Join(dir, "Chart.yaml"), Line: 1, Problem: fmt.Sprintf("is a Helm chart, which must be rendered first: helm template %s%s", output.ShellQuotePath(dir), pipeAdvice)}
}

const templateProblem = "is a template: render it first, with helm template CHART" + pipeAdvice

// pipeAdvice ends each message about input that must be rendered.
const pipeAdvice = " | kith policy … -f -"

// renderCommand matches the command that such a message suggests.
var renderCommand = regexp.MustCompile(`(kubectl kustomize|helm template) .*` + regexp.QuoteMeta(pipeAdvice) + `$`)

// adviseRenderingBothVersions replaces the suggested commands in the errors that err joins. They do not work for a
// comparison, because -f adds to both versions, and the renderers cannot read a git revision.
func adviseRenderingBothVersions(err error) {
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok {
		return
	}
	const advice = "$1 in a checkout of each version; then compare the two outputs (see docs/policy/pull-requests.md)"
	for _, each := range joined.Unwrap() {
		if m, ok := each.(*ValidationError); ok {
			m.Problem = renderCommand.ReplaceAllString(m.Problem, advice)
		}
	}
}

// helmDirective matches expressions that occur in Helm templates, but not in the templates of other programs.
var helmDirective = regexp.MustCompile(`\{\{[^}]*(\.Values|\.Release|\.Chart|\.Capabilities|\binclude\s+"|\btemplate\s+"|\bdefine\s+")`)

// isTemplate reports whether an object contains an unrendered Helm expression.
func isTemplate(node *yaml.Node) bool {
	switch node.Kind {
	case yaml.ScalarNode:
		return strings.Contains(node.Value, "{{") && helmDirective.MatchString(node.Value)
	case yaml.AliasNode:
		return false
	case yaml.MappingNode:
		// YAML parses an unquoted {{ … }} as a mapping whose key is a flow mapping.
		for i := 0; i+1 < len(node.Content); i += 2 {
			if node.Content[i].Kind == yaml.MappingNode && node.Content[i].Style == yaml.FlowStyle {
				return true
			}
			// Skip the fields in which even a rendered manifest may contain template syntax that is meant for another
			// program.
			freeText := slices.Contains([]string{"annotations", "args", "command", "env", "status"}, node.Content[i].Value)
			if !freeText && slices.ContainsFunc(node.Content[i:i+2], isTemplate) {
				return true
			}
		}
		return false
	}
	return slices.ContainsFunc(node.Content, isTemplate)
}
