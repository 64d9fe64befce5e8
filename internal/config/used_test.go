package config

import (
	"go/ast"
	goparser "go/parser"
	"go/token"
	"go/types"
	"path"
	"path/filepath"
	"strings"
	"testing"
)

const configImportPath = "github.com/kithnet/kith/internal/config"

// stubImporter is a types.Importer that returns the packages that typeCheck has already loaded, and an empty package
// for any other import. That is enough to resolve the fields of Config.
type stubImporter map[string]*types.Package

func (i stubImporter) Import(name string) (*types.Package, error) {
	if i[name] == nil {
		i[name] = types.NewPackage(name, path.Base(name))
		i[name].MarkComplete()
	}
	return i[name], nil
}

// typeCheck type-checks the package in dir and returns its selector expressions. Expressions that depend on stubbed
// packages are missing.
func (i stubImporter) typeCheck(t *testing.T, name, dir string) map[*ast.SelectorExpr]*types.Selection {
	t.Helper()
	files := token.NewFileSet()
	names, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil {
		t.Fatal(err)
	}
	var all []*ast.File
	for _, file := range names {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		parsed, err := goparser.ParseFile(files, file, nil, goparser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, parsed)
	}
	info := &types.Info{Selections: map[*ast.SelectorExpr]*types.Selection{}}
	checker := types.Config{Importer: i, Error: func(error) {}}
	i[name], _ = checker.Check(name, files, all, info) // errors are expected, because the imports are empty stubs
	return info.Selections
}

// TestAgentReadsEveryConfigField checks that the agent's code uses every field of Config, so that no configuration key
// is silently ignored.
func TestAgentReadsEveryConfigField(t *testing.T) {
	all := stubImporter{}
	all.typeCheck(t, configImportPath, ".")
	read := map[types.Object]bool{}
	for _, dir := range []string{"../../agent/agentcmd", "../../agent"} {
		for _, selection := range all.typeCheck(t, dir, dir) {
			read[selection.Obj()] = true
		}
	}
	fields := 0
	var visit func(name string, of types.Type)
	visit = func(name string, of types.Type) {
		s, isStruct := of.Underlying().(*types.Struct)
		for i := 0; isStruct && i < s.NumFields(); i++ {
			f := s.Field(i)
			fields++
			if !read[f] {
				t.Errorf("the agent never reads %s.%s: implement the key or remove it", name, f.Name())
			}
			visit(name+"."+f.Name(), f.Type())
		}
	}
	visit("Config", all[configImportPath].Scope().Lookup("Config").Type())
	if keys := len((&Config{}).decoders()); fields < keys {
		t.Errorf("checked %d fields, want at least one for each of the %d keys", fields, keys)
	}
}
