package main

import (
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// literalKinds describes how to recognize each kind of public name: as a string literal that matches pattern, in a file
// whose path contains dir.
var literalKinds = []struct {
	kind, dir string
	pattern   *regexp.Regexp
}{
	{"metric", "metrics/", regexp.MustCompile(`^kith_\w+$`)},
	{"configuration key", "config/", regexp.MustCompile(`^[a-z]+\.[a-zA-Z]+$`)},
	{"annotation", "", regexp.MustCompile(`^[a-z.]*kith\.network/[\w-]+$`)},
	{"route", "", regexp.MustCompile(`^((GET|POST) /|/v1/)[\w/]+$`)},
}

// publicNamesInLiterals lists the public names in string literals: metrics, configuration keys, annotations, routes and
// JSON fields. The JSON fields are compared by name only, because their Go types may be renamed or move; the CLI's golden
// files and the compared results check the structure.
func publicNamesInLiterals(dir string) ([]string, error) {
	var names []string
	err := fs.WalkDir(os.DirFS(dir), ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && slices.Contains([]string{".git", "build", "e2e", "tools", "testdata"}, entry.Name()):
			return fs.SkipDir
		case !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go"):
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join(dir, name), nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for node := range ast.Preorder(file) {
			if literal, ok := node.(*ast.BasicLit); ok && literal.Kind == token.STRING {
				text, _ := strconv.Unquote(literal.Value)
				names = append(names, classifyLiteral(name, text)...)
			}
		}
		return nil
	})
	return names, err
}

func classifyLiteral(file, text string) []string {
	var names []string
	if field := jsonName(text); field != "" {
		names = append(names, "JSON field "+field)
	}
	for _, k := range literalKinds {
		if strings.Contains(file, k.dir) && k.pattern.MatchString(text) {
			names = append(names, k.kind+" "+text)
		}
	}
	return names
}

func jsonName(tag string) string {
	name, _, _ := strings.Cut(reflect.StructTag(tag).Get("json"), ",")
	return strings.TrimPrefix(name, "-")
}

// jsonSchema is the part of a JSON schema that declares property names.
type jsonSchema struct{ Properties map[string]jsonSchema }

func (s jsonSchema) propertyPaths(prefix string) []string {
	var all []string
	for name, child := range s.Properties {
		all = append(append(all, prefix+name), child.propertyPaths(prefix+name+".")...)
	}
	return all
}

// helmValues lists the paths of the chart's values. The values under "config" are the agent's configuration keys.
func helmValues(dir string) ([]string, error) {
	content, err := os.ReadFile(filepath.Join(dir, "deploy", "helm", "kith", "values.schema.json"))
	if err != nil {
		return nil, err
	}
	var s jsonSchema
	if err := json.Unmarshal(content, &s); err != nil {
		return nil, err
	}
	return s.propertyPaths("Helm value "), nil
}
