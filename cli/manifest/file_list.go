package manifest

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/internal/input"
)

// inputFile is a file to read. inDirectory is true if the file was found by walking a directory, in which case it may
// contain documents that are not manifests. live is true for data from an API server.
type inputFile struct {
	name        string
	inDirectory bool
	live        bool
	// skipped marks a path that is only named in Manifests.Omissions, and not read.
	skipped bool
}

// listFiles expands paths into the files to read, without duplicates. The files of a directory are in name order.
func listFiles(paths []string) ([]inputFile, error) {
	var files []inputFile
	var refused []error
	var skipped []string
	add := func(f inputFile) {
		if isKustomization(f.name) {
			refused = append(refused, kustomizationError(f.name))
			return
		}
		f.name = filepath.Clean(f.name)
		if i := slices.IndexFunc(files, func(known inputFile) bool { return known.name == f.name }); i >= 0 {
			files[i].inDirectory = files[i].inDirectory && f.inDirectory
			return
		}
		files = append(files, f)
	}
	for _, path := range paths {
		if path == "-" {
			add(inputFile{name: path})
			continue
		}
		if isDirectory(path) {
			// with a trailing slash, WalkDir follows the path if it is a symbolic link
			path += string(filepath.Separator)
		}
		err := filepath.WalkDir(path, func(name string, entry fs.DirEntry, err error) error {
			switch {
			case err != nil:
				return err
			case name == path && !entry.IsDir():
				add(inputFile{name: name})
			case entry.IsDir() && name != path && strings.HasPrefix(entry.Name(), "."):
				skipped = append(skipped, relevantFiles(name)...)
				return filepath.SkipDir
			case entry.IsDir() && isChart(name):
				refused = append(refused, helmChartError(filepath.Clean(name)))
				return filepath.SkipDir
			case !entry.IsDir() && (isManifest(entry.Name()) || isKustomization(entry.Name())):
				add(inputFile{name: name, inDirectory: true})
			case entry.Type() == fs.ModeSymlink && isDirectory(name):
				skipped = append(skipped, name)
			case !entry.IsDir():
				skipped = append(skipped, relevantFiles(name)...)
			}
			return nil
		})
		if err != nil {
			return nil, fmt.Errorf("read manifests: %w", err)
		}
	}
	if len(refused) > 0 {
		return nil, errors.Join(refused...)
	}
	return appendSkipped(files, skipped), nil
}

// appendSkipped adds the skipped paths to files, except those that are read because another argument names them.
func appendSkipped(files []inputFile, skipped []string) []inputFile {
	for _, name := range skipped {
		if !slices.ContainsFunc(files, func(f inputFile) bool {
			return f.name == name || strings.HasPrefix(f.name, name+string(filepath.Separator))
		}) {
			files = append(files, inputFile{name: name, skipped: true})
		}
	}
	return files
}

// relevantFiles returns the manifests and templates at or below a skipped path that may contain a policy or workload.
// It also returns what it cannot read.
func relevantFiles(path string) (names []string) {
	_ = filepath.WalkDir(path, func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			names = append(names, name)
		case entry.IsDir() && entry.Name() == ".git":
			return filepath.SkipDir
		case entry.Type().IsRegular() && input.HasManifestExtension(entry.Name()):
			if data, err := input.ReadFile(name, input.MaxManifests); err != nil || mayAffectPolicy(data) {
				names = append(names, name)
			}
		}
		return nil
	})
	return names
}

// addUnreadFiles records the files below u.root that were not read, if their name or content suggests objects.
func (u *unevaluatedInput) addUnreadFiles(listed []inputFile) {
	wasRead := map[string]bool{}
	for _, f := range listed {
		wasRead[f.name] = !f.skipped
	}
	u.addUnreadFilesIn(u.root, wasRead, map[string]bool{})
}

// addUnreadFilesIn follows links, but only the first one to each directory.
func (u *unevaluatedInput) addUnreadFilesIn(dir string, wasRead, isFollowed map[string]bool) {
	_ = filepath.WalkDir(dir+string(filepath.Separator), func(name string, entry fs.DirEntry, walkErr error) error {
		switch info, err := os.Stat(name); {
		case walkErr != nil || err != nil: // the root is a file, a link dangles, or listFiles has reported the path
		case entry.IsDir() && slices.Contains([]string{".git", ".github"}, entry.Name()):
			return filepath.SkipDir
		case entry.Type() == fs.ModeSymlink && info.IsDir():
			if target, _ := filepath.EvalSymlinks(name); !isFollowed[target] {
				isFollowed[target] = true
				u.addUnreadFilesIn(name, wasRead, isFollowed)
			}
		case !info.Mode().IsRegular() || wasRead[name]:
		case input.MayDescribeObjects(entry.Name()):
			data, err := input.ReadFile(name, input.MaxManifests)
			if err != nil {
				data = []byte(name) // the path differs between the versions, so the file counts as changed
			}
			u.addFile(name, data)
		case !slices.Contains([]string{".md", ".rst", ".adoc"}, filepath.Ext(name)): // documentation has only examples
			data, err := input.ReadFile(name, input.MaxDocument)
			if err == nil && objectText.Match(data) && mayAffectPolicy(data) {
				u.addFile(name, data)
			}
		}
		return nil
	})
}

// relativeName returns the path of a file below root, or name itself if the file is elsewhere.
func relativeName(root, name string) string {
	if relative, err := filepath.Rel(root, name); err == nil && filepath.IsLocal(relative) {
		return relative
	}
	return name
}

func isDirectory(name string) bool {
	info, err := os.Stat(name)
	return err == nil && info.IsDir()
}

func isManifest(name string) bool {
	return !strings.HasPrefix(name, ".") && slices.Contains([]string{".yaml", ".yml", ".json"}, filepath.Ext(name))
}
