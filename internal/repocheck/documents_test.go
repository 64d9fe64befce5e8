package repocheck

import (
	"bufio"
	"go/ast"
	"go/types"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/problems"
)

// fencedBlock matches a fenced code block, and captures its language and content.
var fencedBlock = regexp.MustCompile("(?ms)^ *```(\\w*)\n(.*?)^ *```$")

// relativeLink matches a relative Markdown link, and captures its path and anchor.
var relativeLink = regexp.MustCompile(`\]\(([^)#:\s]*)(?:#([^)]*))?\)`)

// markdownPages returns the content of the Markdown files in the root and under docs, by path.
func markdownPages(t *testing.T) map[string]string {
	t.Helper()
	names, err := filepath.Glob("*.md")
	if err != nil {
		t.Fatal(err)
	}
	err = filepath.WalkDir("docs", func(name string, _ fs.DirEntry, err error) error {
		if filepath.Ext(name) == ".md" {
			names = append(names, name)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if len(names) < 10 {
		t.Fatalf("only %d pages found", len(names))
	}
	all := map[string]string{}
	for _, name := range names {
		all[name] = readFile(t, name)
	}
	return all
}

// pageSection returns the text under a level-two heading of a Markdown file, up to the next level-two heading.
func pageSection(t *testing.T, page, heading string) string {
	t.Helper()
	_, text, found := strings.Cut(readFile(t, page), "\n## "+heading+"\n")
	if !found {
		t.Fatalf("%s has no section %q", page, heading)
	}
	text, _, _ = strings.Cut(text, "\n## ")
	return text
}

// TestEveryInvariantCitesAnExistingTest checks that each entry of docs/invariants.md mentions a test, and that every
// test mentioned on any page exists.
func TestEveryInvariantCitesAnExistingTest(t *testing.T) {
	exists := map[string]bool{}
	for _, f := range goFiles(t) {
		if f.isTest {
			for name := range f.syntax.Scope.Objects {
				exists[name] = true
			}
		}
	}
	named := regexp.MustCompile("`((?:Test|Fuzz|Benchmark)[A-Za-z0-9_]*)`")
	for page, text := range markdownPages(t) {
		for _, m := range named.FindAllStringSubmatch(text, -1) {
			if !exists[m[1]] {
				t.Errorf("%s names %s, which is not a test", page, m[1])
			}
		}
	}
	invariants := listItemsWithPrefix(readFile(t, "docs/invariants.md"), "- **")
	if len(invariants) < 10 {
		t.Errorf("only %d invariants found", len(invariants))
	}
	for _, invariant := range invariants {
		if !named.MatchString(invariant) {
			t.Errorf("this invariant names no test: %s", invariant)
		}
	}
}

// TestFunctionsInArchitectureWalkthroughsExist checks that each function in the code walkthroughs of ARCHITECTURE.md is
// in the file given there.
func TestFunctionsInArchitectureWalkthroughsExist(t *testing.T) {
	functions := map[string]bool{}
	for _, f := range goFiles(t) {
		for _, decl := range f.syntax.Decls {
			if fn, ok := decl.(*ast.FuncDecl); ok {
				functions[f.name+": "+fn.Name.Name] = true
			}
		}
	}
	step := regexp.MustCompile(`^(\S+\.go: \w+)  +\S`)
	traces := regexp.MustCompile("(?s)### (.*?)\n\n```text\n(.*?)\n```").FindAllStringSubmatch(pageSection(t, "ARCHITECTURE.md", "Code walkthroughs"), -1)
	if len(traces) != 4 {
		t.Errorf("found %d walkthroughs, want 4", len(traces))
	}
	for _, trace := range traces {
		title, lines := trace[1]+":", strings.Split(trace[2], "\n")
		if len(lines) > 10 {
			t.Errorf("%s has %d lines, at most 10", title, len(lines))
		}
		for _, line := range lines {
			if m := step.FindStringSubmatch(line); m == nil {
				t.Errorf("%s write a file, a function and what it does, not %q", title, line)
			} else if !functions[m[1]] {
				t.Errorf("%s there is no %s", title, m[1])
			}
		}
	}
}

// listItemsWithPrefix returns the list items that start with prefix, each with its continuation lines.
func listItemsWithPrefix(text, prefix string) []string {
	var all []string
	var inside bool
	for line := range strings.Lines(text) {
		switch {
		case strings.HasPrefix(line, prefix):
			all, inside = append(all, line), true
		case inside && strings.HasPrefix(line, "  "):
			all[len(all)-1] += line
		default:
			inside = false
		}
	}
	return all
}

func TestDirectDependenciesAreExplainedInContributing(t *testing.T) {
	text := pageSection(t, "CONTRIBUTING.md", "Direct dependencies")
	inRequire := false
	for line := range strings.Lines(readFile(t, "go.mod")) {
		fields := strings.Fields(line)
		switch {
		case strings.HasPrefix(line, "require ("):
			inRequire = true
		case strings.HasPrefix(line, ")"):
			inRequire = false
		case inRequire && len(fields) == 2 && !strings.Contains(text, "`"+fields[0]+"`"):
			t.Errorf("CONTRIBUTING.md does not say why Kith needs %s", fields[0])
		}
	}
}

func TestRelativeLinksAndAnchorsResolve(t *testing.T) {
	all := markdownPages(t)
	for page, text := range all {
		for _, m := range relativeLink.FindAllStringSubmatch(text, -1) {
			target := page
			if m[1] != "" {
				target = filepath.Join(filepath.Dir(page), filepath.FromSlash(m[1]))
			}
			if _, err := os.Stat(target); err != nil {
				t.Errorf("%s links to %s: %v", page, m[1], err)
			} else if m[2] != "" && !headingAnchors(all[target])[m[2]] {
				t.Errorf("%s links to %s, which has no heading #%s", page, target, m[2])
			}
		}
	}
}

// headingAnchors returns the anchors that GitHub generates for a page's headings.
func headingAnchors(text string) map[string]bool {
	heading := regexp.MustCompile(`(?m)^#+ +(.*)$`)
	punctuation := regexp.MustCompile(`[^\p{L}\p{N} _-]`)
	names := map[string]bool{}
	for _, m := range heading.FindAllStringSubmatch(fencedBlock.ReplaceAllString(text, ""), -1) {
		names[strings.ReplaceAll(strings.ToLower(punctuation.ReplaceAllString(m[1], "")), " ", "-")] = true
	}
	return names
}

// codeSnippets returns a page's fenced blocks and inline code, each starting on a new line.
func codeSnippets(text string) string {
	var all []string
	for _, m := range fencedBlock.FindAllStringSubmatch(text, -1) {
		all = append(all, m[2])
	}
	for _, m := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(fencedBlock.ReplaceAllString(text, ""), -1) {
		all = append(all, m[1])
	}
	return strings.Join(all, "\n")
}

func TestEveryPageIsReachableFromReadme(t *testing.T) {
	unread := markdownPages(t)
	for queue := []string{"README.md"}; len(queue) > 0; queue = queue[1:] {
		for _, m := range relativeLink.FindAllStringSubmatch(unread[queue[0]], -1) {
			queue = append(queue, filepath.Join(filepath.Dir(queue[0]), m[1]))
		}
		delete(unread, queue[0])
	}
	for page := range unread {
		t.Errorf("no links lead from the README to %s", page)
	}
}

func TestDocumentedFilesExist(t *testing.T) {
	file := regexp.MustCompile(`(?m)(?:^| )((?:agent|cli|cmd|cni|deploy|docs|e2e|examples|identity|internal|overlay|policy|tools)/[\w/.-]+\.(?:go|yaml|json|md|txt))\b`)
	for page, text := range markdownPages(t) {
		for _, m := range file.FindAllStringSubmatch(codeSnippets(text), -1) {
			if _, err := os.Stat(m[1]); err != nil {
				t.Errorf("%s: %v", page, err)
			}
		}
	}
}

func TestPagesThatTheCodeNamesExist(t *testing.T) {
	page := regexp.MustCompile(`\bdocs/[\w/-]+\.md`)
	var found int
	for _, f := range productFiles(t) {
		for _, name := range page.FindAllString(readFile(t, f.name), -1) {
			found++
			if _, err := os.Stat(name); err != nil {
				t.Errorf("%s: %v", f.name, err)
			}
		}
	}
	if found == 0 {
		t.Error("no source file names a page")
	}
}

func TestDocumentedMakeTargetsExist(t *testing.T) {
	targets := map[string]bool{}
	scan := bufio.NewScanner(strings.NewReader(readFile(t, "Makefile")))
	for scan.Scan() {
		if name, _, ok := strings.Cut(scan.Text(), ":"); ok && !strings.ContainsAny(name, " \t#=") {
			targets[name] = true
		}
	}
	command := regexp.MustCompile(`(?m)(?:^ *|[$&;:] )(?:sudo )?(?:\w+=\S* )*make ([a-z][a-z-]*)`)
	for page, text := range markdownPages(t) {
		for _, m := range command.FindAllStringSubmatch(codeSnippets(text), -1) {
			if !targets[m[1]] {
				t.Errorf("%s: make %s is not a target", page, m[1])
			}
		}
	}
}

// TestDocumentedPortsMatchDefaults checks that the port numbers in the manual are those of the default configuration.
// Examples of pod ports must use 8080, or the YAML syntax of a policy, which the check does not match.
func TestDocumentedPortsMatchDefaults(t *testing.T) {
	d := config.Default()
	used := []string{"8080/TCP", "8080"}
	for _, port := range []uint16{d.WireGuard.Port, d.WireGuard.Port + 1, d.Gossip.Port, d.Probe.Port, d.Announce.Port, d.Health.Port} {
		used = append(used, strconv.Itoa(int(port)))
	}
	mention := regexp.MustCompile(`(?i:\b(?:tcp|udp|ports?|portrange)\b[^\d.|;]{0,24}|ufw allow )(\d{4,5}(?:/TCP)?)(?:(?:\s+and\s+|[:-])(\d{4,5}))?`)
	date := regexp.MustCompile(`\d{4}-\d\d-\d\dT`)
	examples := map[string][]string{
		// the kubelet's port, and the boundaries of source port ranges
		"docs/concepts/node-encryption.md": {"10250", "10251", "1024", "32768"},
		"docs/install/sites.md":            {"6443"},
		"docs/policy/node-firewall.md":     {"6443", "4501", "2222"},
		"docs/reference/node-firewall.md":  {"6443", "9345", "50000"},
		"docs/reference/cli.md":            {"30080"},
		"docs/policy/api-server.md":        {"6443", "9443"},
		"docs/policy/service-meshes.md":    {"15008"},
		// the port of MetalLB's speakers
		"docs/operations/load-balancers.md": {"7946"},
		// a webhook's port, and an alternative WireGuard port, because Talos's KubeSpan uses 51820
		"docs/install/distributions.md":   {"9443", "51830"},
		"docs/reference/configuration.md": {"7951"}, // the example for metrics.address
	}
	var found int
	for page, text := range markdownPages(t) {
		used := slices.Concat(used, examples[page])
		for _, m := range mention.FindAllStringSubmatch(date.ReplaceAllString(text, ""), -1) {
			found++
			if !slices.Contains(used, m[1]) || m[2] != "" && !slices.Contains(used, m[2]) {
				t.Errorf("%s names a port that Kith does not use by default: %q", page, m[0])
			}
		}
	}
	if found < 8 {
		t.Errorf("only %d ports found in the pages", found)
	}
}

// TestK3sPageRepeatsTheTestedCommands checks the steps that docs/install/k3s.md prints in place against their
// originals, which the release stage runs.
func TestK3sPageRepeatsTheTestedCommands(t *testing.T) {
	k3s := codeSnippets(readFile(t, "docs/install/k3s.md"))
	for _, original := range []struct{ page, heading string }{
		{"docs/install/README.md", "Get the CLI"},
		{"docs/install/README.md", "Build the image"},
		{"docs/install/images.md", "Copy to a directory"},
	} {
		commands := fencedBlock.FindStringSubmatch(pageSection(t, original.page, original.heading))
		if commands == nil || !strings.Contains(k3s, commands[2]) {
			t.Errorf("docs/install/k3s.md lacks the commands of %q in %s", original.heading, original.page)
		}
	}
}

func TestImageChartAndDockerfileHaveSameVersion(t *testing.T) {
	m := regexp.MustCompile(`KithVersion = "(v[^"]+)"`).FindStringSubmatch(readFile(t, "e2e/artifacts/kith.go"))
	if m == nil {
		t.Fatal("e2e/artifacts names no version")
	}
	for name, want := range map[string]string{"deploy/helm/kith/Chart.yaml": "appVersion: " + m[1] + "\n", "deploy/Dockerfile": "VERSION=" + m[1] + "\n"} {
		if !strings.Contains(readFile(t, name), want) {
			t.Errorf("%s lacks %q", name, want)
		}
	}
}

// TestReleasesAreBuiltWithTheGoThatTestsThem checks that an update of Go misses no workflow and not the Dockerfile.
func TestReleasesAreBuiltWithTheGoThatTestsThem(t *testing.T) {
	mention := regexp.MustCompile(`(?:golang:|go-version: ")(1\.\d+)`)
	var want string
	for _, name := range []string{".github/workflows/release.yaml", ".github/workflows/test-full.yaml", ".github/workflows/test.yaml", "deploy/Dockerfile"} {
		mentions := mention.FindAllStringSubmatch(readFile(t, name), -1)
		if len(mentions) == 0 {
			t.Errorf("%s names no release of Go", name)
		}
		for _, m := range mentions {
			if want == "" {
				want = m[1]
			}
			if m[1] != want {
				t.Errorf("%s: got Go %s, want %s as in the release workflow", name, m[1], want)
			}
		}
	}
}

func TestClaimRejectionAndGossipDropCausesAreDocumented(t *testing.T) {
	text := readFile(t, "docs/reference/gossip.md")
	for _, cause := range slices.Concat(stringConstants(t, "overlay/claim", "Cause"), stringConstants(t, "overlay/gossip", "DropCause")) {
		if !strings.Contains(text, "`"+cause+"`") {
			t.Errorf("docs/reference/gossip.md does not explain %q", cause)
		}
	}
}

func TestEveryProblemCodeIsInTheCatalog(t *testing.T) {
	for _, code := range stringConstants(t, "internal/agentapi", "Code") {
		if problems.Of(agentapi.Code(code)).Code == "" {
			t.Errorf("internal/problems has no entry for %s", code)
		}
	}
	anchors := headingAnchors(readFile(t, "docs/reference/problem-codes.md"))
	for _, code := range stringConstants(t, "internal/problems", "agentapi.Code") {
		if !anchors[strings.ToLower(code)] {
			t.Errorf("internal/problems declares %s, but the manual has no heading for it", code)
		}
	}
}

// stringConstants returns the values of a package's string constants of the named type.
func stringConstants(t *testing.T, dir, typeName string) []string {
	t.Helper()
	var values []string
	for _, f := range productFiles(t) {
		if f.dir != dir {
			continue
		}
		for n := range ast.Preorder(f.syntax) {
			spec, ok := n.(*ast.ValueSpec)
			if !ok || spec.Type == nil || types.ExprString(spec.Type) != typeName {
				continue
			}
			for _, value := range spec.Values {
				if literal, ok := value.(*ast.BasicLit); ok {
					values = append(values, strings.Trim(literal.Value, "\"`"))
				}
			}
		}
	}
	if len(values) == 0 {
		t.Fatalf("%s has no constants of type %s", dir, typeName)
	}
	return values
}
