package repocheck

import (
	"go/ast"
	"go/types"
	"regexp"
	"testing"
)

// TestRtnetlinkDumpsAreRetried finds dumps that would fail whenever a pod starts or stops at the same moment.
func TestRtnetlinkDumpsAreRetried(t *testing.T) {
	dump := regexp.MustCompile(`^(Link|Addr|Neigh|Route|Rule|Qdisc)List(Filtered|FilteredIter|Execute)?$`)
	for _, f := range productFiles(t) {
		if f.dir == "internal/linux/nldump" {
			continue
		}
		ast.Inspect(f.syntax, func(n ast.Node) bool {
			if s, ok := n.(*ast.SelectorExpr); ok && dump.MatchString(s.Sel.Name) {
				t.Errorf("%s: %s is not retried when interrupted: use package nldump", f.position(n), s.Sel.Name)
			}
			call, ok := n.(*ast.CallExpr)
			return !ok || types.ExprString(call.Fun) != "nldump.Retry"
		})
	}
}
