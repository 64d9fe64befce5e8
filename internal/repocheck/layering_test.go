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

// importGraph records the imports between top-level directories. graph[from][to] describes one example of an import
// from directory from to directory to.
type importGraph map[string]map[string]string

func topLevelImports(t *testing.T) importGraph {
	graph := importGraph{}
	for _, f := range goFiles(t) {
		from, _, _ := strings.Cut(f.dir, "/")
		for _, imported := range f.imports() {
			pkg, inRepository := strings.CutPrefix(imported, modulePrefix)
			to, _, _ := strings.Cut(pkg, "/")
			if f.isTest || !inRepository || to == from {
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
