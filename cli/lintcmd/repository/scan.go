package repository

import (
	"bytes"
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/internal/input"
	"github.com/kithnet/kith/internal/render"
)

// contents lists what the directories contain.
type contents struct {
	kustomizations, charts []string // directories
	files                  []string // that may be manifests
	skippedPaths           []string // hidden files, templates and linked directories
}

// scan walks the paths. It also collects r.isArgument and r.destinations.
func (r *repository) scan(paths []string) (c contents, err error) {
	seen := map[string]bool{}
	r.isArgument = map[string]bool{}
	for _, path := range paths {
		root := filepath.Clean(path)
		r.isArgument[absolute(root)] = true
		if isDirectory(root) {
			path = root + string(filepath.Separator) // WalkDir then follows a symbolic link
		}
		err = cmp.Or(err, filepath.WalkDir(path, func(name string, entry fs.DirEntry, err error) error {
			name = filepath.Clean(name)
			if err != nil && name != root {
				r.gaps = append(r.gaps, gap{reason: "directories that cannot be read", path: name, isUnreadable: true})
				return nil
			}
			if err != nil || seen[name] {
				return err
			}
			seen[name] = true
			return c.add(root, name, entry)
		}))
	}
	r.findDestinations(c.files)
	return c, err
}

// add records an entry below root. It returns filepath.SkipDir for a directory whose files are no parts of their own.
func (c *contents) add(root, name string, entry fs.DirEntry) error {
	relative, _ := filepath.Rel(root, name) // name starts with root
	isHidden := name != root && slices.ContainsFunc(pathElements(relative), func(e string) bool { return strings.HasPrefix(e, ".") })
	isManifest := slices.Contains([]string{".yaml", ".yml", ".json"}, filepath.Ext(name))
	switch {
	case entry.IsDir() && entry.Name() == ".git":
		return filepath.SkipDir
	case name != root && !isHidden && isPartOfChart(name) && entry.IsDir():
		return filepath.SkipDir
	case entry.IsDir() && !isHidden:
		if isFile(filepath.Join(name, "Chart.yaml")) {
			c.charts = append(c.charts, name)
		}
		if render.KustomizationIn(name) != "" {
			c.kustomizations = append(c.kustomizations, name)
		}
	case entry.Type() == fs.ModeSymlink && !isHidden && isDirectory(name):
		c.skippedPaths = append(c.skippedPaths, name)
	case isManifest && !isHidden && isDanglingLink(name):
		c.files = append(c.files, name) // addPlainFiles lists it as unreadable
	case !isFile(name) || name != root && isPartOfChart(name):
	case name == root || isManifest && !isHidden:
		c.files = append(c.files, name)
	case input.HasManifestExtension(entry.Name()):
		c.skippedPaths = append(c.skippedPaths, name)
	}
	return nil
}

// isPartOfChart reports whether a file or directory is one that the chart beside it uses.
func isPartOfChart(name string) bool {
	base := filepath.Base(name)
	isUsed := slices.Contains([]string{"Chart.yaml", "charts", "ci", "crds", "files", "templates", "tests"}, base) || strings.HasPrefix(base, "values")
	return isUsed && isFile(filepath.Join(filepath.Dir(name), "Chart.yaml"))
}

// addPlainFiles adds the files that no kustomization or chart uses.
func (r *repository) addPlainFiles(files []string) {
	var parts []*part
	for _, name := range files {
		data, err := input.ReadFile(name, input.MaxManifests)
		if err != nil {
			r.gaps = append(r.gaps, gap{reason: "files that cannot be read", path: name, isUnreadable: true})
		}
		if !bytes.Contains(data, []byte("apiVersion")) && !policyText.Match(data) {
			continue
		}
		if r.isUnlisted(name) {
			objects, _ := parseObjects(name, data) // an error in a file that is not applied does no harm
			r.addUnlisted(name, objects)
			continue
		}
		r.isPlain[name] = true
		for _, namespace := range r.namespacesOf(filepath.Dir(name)) {
			objects, g := r.parseFile(name, data, namespace)
			if g.isRelevant() {
				r.gaps = append(r.gaps, g.withReason("files that are templates or invalid", name))
			}
			if p := r.newPart(name, objects, namespace); len(p.objects) > 0 {
				parts = append(parts, p)
			} else {
				r.gaps = append(r.gaps, p.gaps...)
			}
		}
	}
	r.overrideNamespaces(parts)
	r.rejectReusedNames(parts)
	r.parts = append(r.parts, joinDirectories(parts)...)
}

// parseFile returns the objects in a file, and the gap for its other documents. It records the invalid policies.
func (r *repository) parseFile(name string, data []byte, namespace string) ([]object, gap) {
	objects, err := parseObjects(name, data)
	if err == nil {
		return objects, gap{}
	}
	g, invalid := gapOfValidationErrors(data, err, fallbackNamespaces{namespace, allNamespaces})
	r.invalidPolicies[name] = errors.Join(invalid...)
	return objects, g
}

// rejectReusedNames records the policies that have the name of another in their directory, but select other pods. They
// are not versions of one policy, and the later one would overwrite the earlier.
func (r *repository) rejectReusedNames(files []*part) {
	type place struct {
		dir string
		key objectKey
	}
	first := map[place]object{}
	for _, file := range files {
		for _, o := range file.objects {
			at := place{filepath.Dir(file.path), o.key}
			if earlier, isRepeated := first[at]; !isRepeated {
				first[at] = o
			} else if o.isPolicy() && digestOf(o.Node, "spec.podSelector") != digestOf(earlier.Node, "spec.podSelector") {
				r.invalidPolicies[o.position()] = o.redefinitionError(earlier)
			}
		}
	}
}

// addSkippedFiles adds a gap for each file or linked directory with objects, unless they were read by another path.
func (r *repository) addSkippedFiles(paths []string, isRead map[string]bool) {
	for _, path := range paths {
		files := []string{path}
		if isDirectory(path) {
			files = filesBelow(path, func(name string) bool { return input.HasManifestExtension(filepath.Base(name)) })
		}
		files = slices.DeleteFunc(files, func(name string) bool { return isRead[absolute(name)] })
		for _, namespace := range r.namespacesOf(filepath.Dir(path)) {
			if g := gapOfFiles(files, fallbackNamespaces{namespace, allNamespaces}); g.isRelevant() {
				r.gaps = append(r.gaps, g.withReason("hidden files, templates and linked directories", path))
			}
		}
	}
}

// filesBelow returns the matching files that can be listed below a directory, which may be a symbolic link.
func filesBelow(dir string, matches func(name string) bool) (files []string) {
	_ = filepath.WalkDir(dir+string(filepath.Separator), func(name string, _ fs.DirEntry, _ error) error {
		if matches(name) && isFile(name) {
			files = append(files, name)
		}
		return nil
	})
	return files
}

func pathElements(path string) []string { return strings.Split(path, string(filepath.Separator)) }

func isFile(name string) bool {
	info, err := os.Stat(name)
	return err == nil && info.Mode().IsRegular()
}

func isDanglingLink(name string) bool {
	_, err := os.Stat(name)
	return err != nil
}

func isDirectory(name string) bool {
	info, err := os.Stat(name)
	return err == nil && info.IsDir()
}
