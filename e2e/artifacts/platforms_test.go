package artifacts

import (
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime/debug"
	"strings"
	"testing"
)

// TestProgramsPassTypeCheckingForOtherPlatforms type-checks Kith's programs for platforms that the other tests do not
// run on. For dependencies it checks only declarations. It uses go/types, because compiling and linking would take
// minutes per platform.
func TestProgramsPassTypeCheckingForOtherPlatforms(t *testing.T) {
	root, err := RepoRoot()
	if err != nil {
		t.Fatal(err)
	}
	sources := sourceCache{token.NewFileSet(), map[string]*ast.File{}}
	defer debug.SetGCPercent(debug.SetGCPercent(400)) // most of the heap stays live, so collections free little
	for platform, programs := range map[string]string{
		"linux/arm64":   "./cmd/...",
		"darwin/arm64":  "./cmd/kith",
		"windows/amd64": "./cmd/kith",
	} {
		t.Run(platform, func(t *testing.T) {
			system, architecture, _ := strings.Cut(platform, "/")
			list := exec.Command("go", "list", "-deps", "-json=ImportPath,Dir,GoFiles,ImportMap,Standard,Module", programs)
			list.Dir, list.Env = root, append(os.Environ(), "CGO_ENABLED=0", "GOOS="+system, "GOARCH="+architecture)
			out, err := list.Output()
			if err != nil {
				t.Fatalf("%s: %v", list, err)
			}
			if err := typeCheck(sources, string(out), architecture); err != nil {
				t.Error(err)
			}
		})
	}
}

// sourceCache parses each file once, because the platforms share most files.
type sourceCache struct {
	positions *token.FileSet
	files     map[string]*ast.File
}

func (c sourceCache) parse(path string) (*ast.File, error) {
	if f := c.files[path]; f != nil {
		return f, nil
	}
	f, err := parser.ParseFile(c.positions, path, nil, parser.SkipObjectResolution)
	if err == nil {
		c.files[path] = f
	}
	return f, err
}

// listedPackage is a package as `go list -json` describes it.
type listedPackage struct {
	ImportPath, Dir string
	GoFiles         []string
	ImportMap       map[string]string
	Standard        bool
	Module          *struct{ GoVersion string }
}

// typeCheck type-checks the packages in the output of `go list -deps -json`, which lists dependencies first.
func typeCheck(sources sourceCache, list, architecture string) error {
	checked := map[string]*types.Package{"unsafe": types.Unsafe}
	for d := json.NewDecoder(strings.NewReader(list)); ; {
		var p listedPackage
		if err := d.Decode(&p); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if checked[p.ImportPath] != nil {
			continue
		}
		pkg, err := p.check(sources, checked, architecture)
		if err != nil {
			return fmt.Errorf("%s: %w", p.ImportPath, err)
		}
		checked[p.ImportPath] = pkg
	}
}

func (p listedPackage) check(sources sourceCache, checked map[string]*types.Package, architecture string) (*types.Package, error) {
	isDependency := !strings.HasPrefix(p.ImportPath, "github.com/kithnet/kith/")
	var files []*ast.File
	for _, name := range p.GoFiles {
		f, err := sources.parse(filepath.Join(p.Dir, name))
		if err != nil {
			return nil, err
		}
		files = append(files, f)
	}
	config := types.Config{
		Importer:         checkedImporter{p.ImportMap, checked},
		Sizes:            types.SizesFor("gc", architecture),
		IgnoreFuncBodies: isDependency,
	}
	if p.Module != nil && p.Module.GoVersion != "" {
		config.GoVersion = "go" + p.Module.GoVersion
	}
	return config.Check(p.ImportPath, sources.positions, files, nil)
}

// checkedImporter resolves imports among the packages that were already checked. importMap maps vendored import paths
// to package paths.
type checkedImporter struct {
	importMap map[string]string
	checked   map[string]*types.Package
}

func (i checkedImporter) Import(path string) (*types.Package, error) {
	if name, ok := i.importMap[path]; ok {
		path = name
	}
	if pkg := i.checked[path]; pkg != nil {
		return pkg, nil
	}
	return nil, fmt.Errorf("%s is not in the list", path)
}
