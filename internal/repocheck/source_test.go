package repocheck

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
)

// goFile is one parsed source file of the repository.
type goFile struct {
	name, dir string
	isTest    bool
	syntax    *ast.File
	fileSet   *token.FileSet
}

// position returns a node's location as file:line.
func (f *goFile) position(n ast.Node) string {
	return fmt.Sprintf("%s:%d", f.name, f.fileSet.Position(n.Pos()).Line)
}

func (f *goFile) lineCount(from, to token.Pos) int {
	return f.fileSet.Position(to).Line - f.fileSet.Position(from).Line + 1
}

// codeLineCount counts the lines of a node on which a token starts or ends, which excludes comments and blank lines.
func (f *goFile) codeLineCount(node ast.Node) int {
	lines := map[int]bool{}
	ast.Inspect(node, func(n ast.Node) bool {
		if _, isComment := n.(*ast.CommentGroup); n == nil || isComment {
			return false
		}
		lines[f.fileSet.Position(n.Pos()).Line] = true
		lines[f.fileSet.Position(n.End()).Line] = true
		return true
	})
	return len(lines)
}

func (f *goFile) imports() []string {
	var all []string
	for _, spec := range f.syntax.Imports {
		name, err := strconv.Unquote(spec.Path.Value)
		if err == nil {
			all = append(all, name)
		}
	}
	return all
}

// goFiles returns all Go files of the repository, in all modules and with any build tags.
func goFiles(t *testing.T) []*goFile {
	t.Helper()
	all, err := parseRepositoryOnce()
	if err != nil {
		t.Fatal(err)
	}
	if len(all) < 10 {
		t.Fatalf("only %d Go files found", len(all))
	}
	return all
}

var parseRepositoryOnce = sync.OnceValues(parseRepository)

func parseRepository() ([]*goFile, error) {
	var all []*goFile
	set := token.NewFileSet()
	err := filepath.WalkDir(".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		base := entry.Name()
		if entry.IsDir() && name != "." && (base == "testdata" || base == "build" || base == "bin" || strings.HasPrefix(base, ".")) {
			return filepath.SkipDir
		}
		if entry.IsDir() || filepath.Ext(name) != ".go" {
			return nil
		}
		syntax, err := parser.ParseFile(set, name, nil, parser.ParseComments)
		if err != nil {
			return err
		}
		if ast.IsGenerated(syntax) {
			return nil
		}
		all = append(all, &goFile{name: filepath.ToSlash(name), dir: filepath.ToSlash(filepath.Dir(name)),
			isTest: strings.HasSuffix(name, "_test.go"), syntax: syntax, fileSet: set})
		return nil
	})
	return all, err
}

// productFiles returns the non-test Go files of the root module, except for package deploy.
func productFiles(t *testing.T) []*goFile {
	t.Helper()
	var all []*goFile
	for _, f := range goFiles(t) {
		if !f.isTest && f.dir != "." && !isOtherModule(f.dir) {
			all = append(all, f)
		}
	}
	return all
}

func isOtherModule(dir string) bool {
	top, _, _ := strings.Cut(dir, "/")
	return top == "e2e" || top == "deploy" || top == "tools"
}

func readFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}
