package repocheck

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

// TestTopLevelDirectoriesHaveNoImportCycle checks that cni, identity, overlay and policy, each taken as a whole, are
// not part of an import cycle. The compiler forbids cycles only between individual packages. Test files are ignored.
func TestTopLevelDirectoriesHaveNoImportCycle(t *testing.T) {
	graph := topLevelImports(t)
	for _, dir := range []string{"cni", "identity", "overlay", "policy"} {
		if cycle := graph.findPath(dir, dir, map[string]bool{}); cycle != nil {
			t.Errorf("%s is part of an import cycle between top-level directories:\n%s", dir, strings.Join(cycle, "\n"))
		}
	}
}

// TestCoreImportsOnlyTheModelOfAFeature checks that cni, identity, overlay and policy import no controller or edge of a
// feature. Those are the packages below internal/FEATURE.
func TestCoreImportsOnlyTheModelOfAFeature(t *testing.T) {
	graph := topLevelImports(t)
	for _, dir := range []string{"cni", "identity", "overlay", "policy"} {
		for to, example := range graph[dir] {
			if strings.Count(to, "/") > 1 && !packageRules[to].shared {
				t.Errorf("%s, which is not a feature's model", example)
			}
		}
	}
}

// graphNode returns the node of a package in an importGraph: its top-level directory, or the package itself if it is
// under internal.
func graphNode(pkg string) string {
	if top, _, _ := strings.Cut(pkg, "/"); top != "internal" {
		return top
	}
	return pkg
}

// importGraph records the imports between nodes. graph[from][to] describes one example of an import.
type importGraph map[string]map[string]string

func topLevelImports(t *testing.T) importGraph {
	graph := importGraph{}
	for _, f := range goFiles(t) {
		from := graphNode(f.dir)
		for _, imported := range f.imports() {
			pkg, inRepository := strings.CutPrefix(imported, modulePrefix)
			to := graphNode(pkg)
			if f.isTest || !inRepository || to == from || importAllowed(pkg, packageRules[f.dir].exceptions) {
				continue
			}
			if graph[from] == nil {
				graph[from] = map[string]string{}
			}
			graph[from][to] = f.name + " imports " + pkg
		}
	}
	if len(graph["cmd"]) == 0 {
		t.Fatal("found no imports of the repository's packages in cmd")
	}
	return graph
}

// findPath returns a chain of at least one import that leads from one directory to another, or nil if there is none.
func (g importGraph) findPath(from, to string, visited map[string]bool) []string {
	visited[from] = true
	for _, next := range slices.Sorted(maps.Keys(g[from])) {
		if next == to {
			return []string{g[from][next]}
		}
		if visited[next] {
			continue
		}
		if rest := g.findPath(next, to, visited); rest != nil {
			return append([]string{g[from][next]}, rest...)
		}
	}
	return nil
}
