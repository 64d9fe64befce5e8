package repocheck

import (
	"go/ast"
	"go/token"
	"strings"
	"testing"
)

// Size limits for product code and tests.
const (
	maxFunctionLines, maxTestFunctionLines = 60, 120
	maxFileLines, maxTestFileLines         = 600, 800
	maxMainFileLines                       = 150
	maxParameters                          = 5
	maxInterfaceMethods                    = 5
)

func TestFilesAndFunctionsAreWithinSizeLimits(t *testing.T) {
	for _, f := range goFiles(t) {
		limit, function := maxFileLines, maxFunctionLines
		switch {
		case f.isTest:
			limit, function = maxTestFileLines, maxTestFunctionLines
		case strings.HasSuffix(f.name, "/main.go"):
			limit = maxMainFileLines
		}
		if n := f.lineCount(f.syntax.FileStart, f.syntax.FileEnd); n > limit+1 {
			t.Errorf("%s has %d lines, at most %d", f.name, n, limit)
		}
		for _, decl := range f.syntax.Decls {
			if fn, ok := decl.(*ast.FuncDecl); ok {
				if n := f.codeLineCount(fn); n > function {
					t.Errorf("%s: %s has %d lines of code, at most %d", f.position(fn), fn.Name.Name, n, function)
				}
			}
		}
	}
}

func TestFunctionsAndInterfacesStayWithinSignatureLimits(t *testing.T) {
	for _, f := range goFiles(t) {
		if f.isTest {
			continue
		}
		for _, decl := range f.syntax.Decls {
			fn, ok := decl.(*ast.FuncDecl)
			if !ok {
				continue
			}
			if fn.Name.Name == "init" && fn.Recv == nil {
				t.Errorf("%s: no init functions", f.position(fn))
			}
			if n := fn.Type.Params.NumFields(); n > maxParameters {
				t.Errorf("%s: %s has %d parameters, at most %d", f.position(fn), fn.Name.Name, n, maxParameters)
			}
			for _, p := range fn.Type.Params.List {
				if boolParameterExemptions[f.dir+"."+fn.Name.Name] {
					break
				}
				if id, ok := p.Type.(*ast.Ident); ok && id.Name == "bool" {
					t.Errorf("%s: %s has a bool parameter: make two functions or a type with names", f.position(fn), fn.Name.Name)
				}
			}
		}
		ast.Inspect(f.syntax, func(n ast.Node) bool {
			if i, ok := n.(*ast.InterfaceType); ok && i.Methods.NumFields() > maxInterfaceMethods {
				t.Errorf("%s: an interface with %d methods, at most %d", f.position(i), i.Methods.NumFields(), maxInterfaceMethods)
			}
			return true
		})
	}
}

// boolParameterExemptions lists the methods that may have a bool parameter, because a third-party interface dictates
// their signature.
var boolParameterExemptions = map[string]bool{
	"overlay/gossip.LocalState":       true, // implements memberlist.Delegate
	"overlay/gossip.MergeRemoteState": true, // implements memberlist.Delegate
}

// TestPackageVariablesNeverChange forbids mutable global state. It fails if code assigns to a package variable or takes
// its address, or if the variable has a sync or atomic type.
func TestPackageVariablesNeverChange(t *testing.T) {
	vars := map[string]map[string]bool{}
	for _, f := range goFiles(t) {
		if f.isTest {
			continue
		}
		if vars[f.dir] == nil {
			vars[f.dir] = map[string]bool{}
		}
		for _, spec := range packageVariables(f) {
			for _, name := range spec.Names {
				vars[f.dir][name.Name] = true
			}
			if sel, ok := spec.Type.(*ast.SelectorExpr); ok {
				if pkg, ok := sel.X.(*ast.Ident); ok && (pkg.Name == "sync" || pkg.Name == "atomic") {
					t.Errorf("%s: a package variable of type %s.%s changes", f.position(spec), pkg.Name, sel.Sel.Name)
				}
			}
		}
	}
	for _, f := range goFiles(t) {
		if f.isTest {
			continue
		}
		for _, decl := range f.syntax.Decls {
			local := localNames(decl)
			for _, id := range mutatedIdentifiers(decl) {
				if vars[f.dir][id.Name] && !local[id.Name] {
					t.Errorf("%s: the package variable %s is changed", f.position(id), id.Name)
				}
			}
		}
	}
}

// localNames returns the names of a function's parameters, results and local variables.
func localNames(decl ast.Decl) map[string]bool {
	names := map[string]bool{}
	if _, ok := decl.(*ast.FuncDecl); !ok {
		return names
	}
	ast.Inspect(decl, func(n ast.Node) bool {
		var list []*ast.Ident
		switch n := n.(type) {
		case *ast.Field:
			list = n.Names
		case *ast.ValueSpec:
			list = n.Names
		case *ast.AssignStmt:
			if n.Tok == token.DEFINE {
				list = filterIdentifiers(n.Lhs...)
			}
		case *ast.RangeStmt:
			if n.Tok == token.DEFINE {
				list = filterIdentifiers(n.Key, n.Value)
			}
		}
		for _, id := range list {
			names[id.Name] = true
		}
		return true
	})
	return names
}

func filterIdentifiers(all ...ast.Expr) []*ast.Ident {
	var ids []*ast.Ident
	for _, e := range all {
		if id, ok := e.(*ast.Ident); ok {
			ids = append(ids, id)
		}
	}
	return ids
}

func packageVariables(f *goFile) []*ast.ValueSpec {
	var all []*ast.ValueSpec
	for _, decl := range f.syntax.Decls {
		gen, ok := decl.(*ast.GenDecl)
		if !ok || gen.Tok != token.VAR {
			continue
		}
		for _, spec := range gen.Specs {
			all = append(all, spec.(*ast.ValueSpec))
		}
	}
	return all
}

// mutatedIdentifiers returns the variables that a declaration assigns to, increments, decrements or takes the address
// of, in whole or in part.
func mutatedIdentifiers(decl ast.Decl) []*ast.Ident {
	var all []*ast.Ident
	add := func(e ast.Expr) {
		if id := rootIdentifier(e); id != nil {
			all = append(all, id)
		}
	}
	ast.Inspect(decl, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.AssignStmt:
			if n.Tok != token.DEFINE {
				for _, e := range n.Lhs {
					add(e)
				}
			}
		case *ast.IncDecStmt:
			add(n.X)
		case *ast.UnaryExpr:
			if n.Op == token.AND {
				add(n.X)
			}
		}
		return true
	})
	return all
}

// rootIdentifier returns the variable a in an expression such as a.b[c].d, or nil.
func rootIdentifier(e ast.Expr) *ast.Ident {
	for {
		switch x := e.(type) {
		case *ast.Ident:
			return x
		case *ast.SelectorExpr:
			e = x.X
		case *ast.IndexExpr:
			e = x.X
		case *ast.StarExpr:
			e = x.X
		case *ast.ParenExpr:
			e = x.X
		default:
			return nil
		}
	}
}

func TestPackagesAreDocumented(t *testing.T) {
	documented := map[string]bool{}
	for _, f := range goFiles(t) {
		if !f.isTest {
			documented[f.dir] = documented[f.dir] || f.syntax.Doc != nil
		}
	}
	for dir, ok := range documented {
		if !ok {
			t.Errorf("%s has no package comment", dir)
		}
	}
}
