package main

import (
	"fmt"
	"go/types"
	"reflect"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
	"golang.org/x/tools/go/packages"
)

// incompatibleGoChanges returns the incompatible API changes in importable packages between two source trees, including
// removed JSON field names.
func incompatibleGoChanges(release, checkout string) ([]string, error) {
	before, err := loadModule(release)
	if err != nil {
		return nil, err
	}
	after, err := loadModule(checkout)
	if err != nil {
		return nil, err
	}
	var breaks []string
	for _, c := range apidiff.ModuleChanges(before, after).Changes {
		if !c.Compatible {
			breaks = append(breaks, c.Message)
		}
	}
	kept := jsonFields(after)
	for _, field := range jsonFields(before) {
		if !slices.Contains(kept, field) {
			breaks = append(breaks, field+": removed")
		}
	}
	fmt.Printf("compared %d Go packages\n", len(before.Packages))
	slices.Sort(breaks)
	return breaks, nil
}

func loadModule(dir string) (*apidiff.Module, error) {
	all, err := packages.Load(&packages.Config{Dir: dir, Mode: packages.NeedName | packages.NeedFiles | packages.NeedTypes | packages.NeedModule}, "./...")
	if err != nil {
		return nil, err
	}
	module := &apidiff.Module{}
	for _, p := range all {
		if len(p.Errors) > 0 {
			return nil, p.Errors[0]
		}
		module.Path = p.Module.Path
		// No program can import a command, an internal package, or a directory that has only tests.
		if p.Name != "main" && len(p.GoFiles) > 0 && !slices.Contains(strings.Split(p.PkgPath, "/"), "internal") {
			module.Packages = append(module.Packages, p.Types)
		}
	}
	return module, nil
}

func jsonFields(m *apidiff.Module) []string {
	var all []string
	for _, p := range m.Packages {
		for _, name := range p.Scope().Names() {
			object := p.Scope().Lookup(name)
			s, ok := object.Type().Underlying().(*types.Struct)
			if !ok || !object.Exported() {
				continue
			}
			for i := range s.NumFields() {
				if field := jsonName(s.Tag(i)); field != "" {
					all = append(all, fmt.Sprintf("JSON field %s of %s.%s", field, p.Path(), name))
				}
			}
		}
	}
	return all
}

func jsonName(tag string) string {
	name, _, _ := strings.Cut(reflect.StructTag(tag).Get("json"), ",")
	return strings.TrimPrefix(name, "-")
}
