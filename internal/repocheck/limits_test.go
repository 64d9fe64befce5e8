package repocheck

import (
	"go/ast"
	"go/parser"
	"go/token"
	"strings"
	"testing"
)

// Size limits for product code and tests.
const (
	maxFunctionLines, maxTestFunctionLines = 80, 120
	maxFileLines, maxTestFileLines         = 600, 800
	maxMainFileLines                       = 150
	maxFlatCaseStatements                  = 3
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
				if n := f.functionLength(fn); n > function {
					t.Errorf("%s: %s has %d lines of code, at most %d", f.position(fn), fn.Name.Name, n, function)
				}
			}
		}
	}
}

// functionLength returns the lines of code of a function. A flat switch counts as one line, because it reads as a table.
func (f *goFile) functionLength(fn *ast.FuncDecl) int {
	length := f.codeLineCount(fn)
	ast.Inspect(fn, func(n ast.Node) bool {
		if !isFlatSwitch(n) {
			return true
		}
		length -= f.codeLineCount(n) - 1
		return false
	})
	return length
}

// isFlatSwitch reports whether n is a switch whose cases are short, and contain no block other than a flat switch.
func isFlatSwitch(n ast.Node) bool {
	var body *ast.BlockStmt
	switch n := n.(type) {
	case *ast.SwitchStmt:
		body = n.Body
	case *ast.TypeSwitchStmt:
		body = n.Body
	default:
		return false
	}
	flat := true
	ast.Inspect(body, func(inner ast.Node) bool {
		switch inner := inner.(type) {
		case *ast.CaseClause:
			flat = flat && len(inner.Body) <= maxFlatCaseStatements
		case *ast.BlockStmt:
			flat = flat && inner == body
		}
		return !isFlatSwitch(inner)
	})
	return flat
}

func TestOnlyAFlatSwitchCountsAsOneLine(t *testing.T) {
	const flat, full = 3, 6
	for statements, want := range map[string]int{
		"a(); return":                       flat,
		"switch y.(type) { case int: a() }": flat,
		"a(); b(); c(); d()":                full,
		"if y { a() }":                      full,
		"switch y { case 1: for {} }":       full,
	} {
		f := goFile{fileSet: token.NewFileSet()}
		syntax, err := parser.ParseFile(f.fileSet, "", "package p\nfunc f() {\nswitch x {\ncase 1:\n"+statements+"\n}\n}", 0)
		if err != nil {
			t.Fatal(err)
		}
		if got := f.functionLength(syntax.Decls[0].(*ast.FuncDecl)); got != want {
			t.Errorf("%s: got %d lines, want %d", statements, got, want)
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
