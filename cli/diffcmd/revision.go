package diffcmd

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/kithnet/kith/cli/internal/input"
	"github.com/kithnet/kith/internal/phrase"
)

// revision is a file or directory from a git revision (REV:PATH), extracted into a temporary directory.
type revision struct {
	name   string // REV:PATH, as given on the command line
	path   string // location of the extracted file or directory
	dir    string // temporary directory, deleted by remove
	absent bool   // the path does not exist in the revision
	// links has the object IDs of the submodules and of the links that leave the repository, which are not extracted.
	links      map[string]string
	isFollowed map[string]bool // the IDs of the linked directories
}

// isRevision reports whether text has the form REV:PATH. An existing file whose name contains a colon takes precedence.
func isRevision(text string) bool {
	_, err := os.Stat(text)
	return err != nil && strings.Contains(text, ":")
}

// checkOut extracts the file or directory that name (REV:PATH) refers to into a new temporary directory.
func checkOut(ctx context.Context, name string) (r revision, err error) {
	name = strings.TrimSuffix(name, "/")
	if strings.HasSuffix(name, ":.") || strings.HasSuffix(name, ":..") {
		name += "/" // git takes a path as relative only if it starts with ./ or ../
	}
	r.name = name
	if strings.HasPrefix(name, "-") {
		return r, fmt.Errorf("read %s: a revision cannot begin with a hyphen", name)
	}
	kind, err := runGit(ctx, nil, "cat-file", "-t", name)
	r.absent = err != nil && revisionLacksPath(ctx, name)
	if err != nil && !r.absent {
		return r, fmt.Errorf("read %s: %w", name, err)
	}
	if r.dir, err = os.MkdirTemp("", "kith-diff-"); err != nil {
		return r, fmt.Errorf("read %s: %w", name, err)
	}
	defer func() {
		if err != nil {
			r.remove()
		}
	}()
	r.path = r.dir
	if r.absent {
		return r, nil
	}
	if strings.TrimSpace(string(kind)) == "blob" {
		text, err := readBlob(ctx, name)
		if err != nil {
			return r, fmt.Errorf("read %s: %w", name, err)
		}
		_, file, _ := strings.Cut(name, ":")
		r.path = filepath.Join(r.dir, path.Base(file))
		return r, os.WriteFile(r.path, text, 0o600)
	}
	r.path, r.links, r.isFollowed = filepath.Join(r.dir, "tree"), map[string]string{}, map[string]bool{}
	if err := cmp.Or(os.Mkdir(r.path, 0o700), r.extractTree(ctx, name, "")); err != nil {
		return r, fmt.Errorf("read %s: %w", name, err)
	}
	return r, nil
}

// revisionLacksPath reports whether, for a name of the form REV:PATH, the revision exists but does not contain the
// path.
func revisionLacksPath(ctx context.Context, name string) bool {
	rev, file, _ := strings.Cut(name, ":")
	args := []string{"ls-tree"}
	if !strings.HasPrefix(file, "./") && !strings.HasPrefix(file, "../") {
		args = append(args, "--full-tree")
	}
	entries, err := runGit(ctx, nil, append(args, rev, "--", file)...)
	return err == nil && len(entries) == 0
}

// checkRootRelativePath returns an error if the revision's path was probably meant to start in the working directory.
// Git resolves it from the repository's root, so the comparison would use the wrong files. other names the other
// version.
func (r revision) checkRootRelativePath(ctx context.Context, other string) error {
	rev, file, _ := strings.Cut(r.name, ":")
	if strings.HasPrefix(file, "./") || strings.HasPrefix(file, "../") {
		return nil
	}
	prefix, err := runGit(ctx, nil, "rev-parse", "--show-prefix")
	if err != nil {
		return err
	}
	relative := rev + ":./" + file
	_, err = runGit(ctx, nil, "cat-file", "-t", relative)
	existsOnlyHere := r.absent && err == nil
	inSubdirectory := len(bytes.TrimSpace(prefix)) > 0
	namesOtherFiles := !r.absent && inSubdirectory && path.Clean(file) == path.Clean(filepath.ToSlash(other))
	if existsOnlyHere || namesOtherFiles {
		return fmt.Errorf("git resolves %s from the repository's root: use %s for the path in the working directory", r.name, relative)
	}
	return nil
}

func readBlob(ctx context.Context, name string) ([]byte, error) {
	text, err := runGit(ctx, nil, "cat-file", "-s", name)
	if err != nil {
		return nil, err
	}
	size, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64)
	if err = cmp.Or(err, input.MaxManifests.Check("the file", size)); err != nil {
		return nil, err
	}
	return runGit(ctx, nil, "cat-file", "blob", name)
}

// extractTree writes the manifests of a tree to a directory below r.path. It does not use git archive, which omits
// files marked export-ignore in .gitattributes.
func (r *revision) extractTree(ctx context.Context, tree, dir string) error {
	list, err := runGit(ctx, nil, "ls-tree", "-r", "-l", "-z", "--full-tree", tree)
	if err != nil {
		return err
	}
	hasObjects, err := filesWithObjects(ctx, tree)
	if err != nil {
		return err
	}
	var names []string
	var total int64
	var objects bytes.Buffer
	for entry := range strings.SplitSeq(string(list), "\x00") {
		about, name, _ := strings.Cut(entry, "\t") // git ls-tree -l prints "MODE TYPE OBJECT SIZE", a tab, and the name
		fields := strings.Fields(about)
		if len(fields) != 4 {
			continue
		}
		if fields[0] == "120000" || fields[1] == "commit" {
			if dir == "" && slices.Contains([]string{".yaml", ".yml", ".json"}, path.Ext(name)) {
				return fmt.Errorf("%s is a symbolic link: specify its target instead", name)
			}
			if hasObjects[name], err = r.followLink(ctx, path.Join(dir, name), fields); err != nil {
				return err
			} else if !hasObjects[name] {
				continue
			}
		}
		size, err := strconv.ParseInt(fields[3], 10, 64)
		foundByContent := size <= int64(input.MaxDocument) && hasObjects[name]
		if !foundByContent && !input.MayDescribeObjects(path.Base(name)) {
			continue
		}
		total += size
		if err = cmp.Or(err, input.MaxManifests.Check(name, size), input.MaxManifests.Check("the directory", total)); err != nil {
			return err
		}
		names = append(names, path.Join(dir, name))
		fmt.Fprintln(&objects, fields[2])
	}
	return r.extractFiles(ctx, names, objects.Bytes())
}

// followLink extracts a linked directory behind a link, so that it is read like one in a working tree. For a linked
// file, it replaces the object and the size in the entry of git ls-tree.
func (r *revision) followLink(ctx context.Context, name string, entry []string) (isFile bool, err error) {
	full := strings.Replace(strings.TrimSuffix(r.name, "/")+"/"+name, ":/", ":", 1)
	text, err := runGit(ctx, []byte(full+"\n"), "cat-file", "--batch-check", "--follow-symlinks")
	var id, kind, size string
	_, _ = fmt.Sscan(string(text), &id, &kind, &size) // a link without a target in the repository gives other words
	switch link := filepath.Join(r.path, filepath.FromSlash(name)); {
	case err != nil || r.isFollowed[id]:
	case id == "dangling" && entry[1] != "commit": // git also calls a submodule behind a link dangling
		err = r.addLinkIntoSubmodule(ctx, name, entry[2])
	case kind == "blob":
		entry[2], entry[3] = id, size
		return true, nil
	case kind == "tree" && filepath.IsLocal(name):
		r.isFollowed[id] = true
		target := filepath.Join(r.dir, id)
		if cmp.Or(os.Mkdir(target, 0o700), os.MkdirAll(filepath.Dir(link), 0o700), os.Symlink(target, link)) == nil {
			return false, r.extractTree(ctx, id, name)
		}
		r.links[name] = id // Windows needs a privilege for links
	default:
		r.links[name] = entry[2]
	}
	return false, err
}

// addLinkIntoSubmodule adds a link to r.links if its target names a submodule, because git calls such a link dangling.
func (r *revision) addLinkIntoSubmodule(ctx context.Context, name, linkID string) error {
	commit, _, _ := strings.Cut(r.name, ":")
	target, targetErr := runGit(ctx, nil, "cat-file", "blob", linkID)
	list, err := runGit(ctx, nil, "ls-tree", "-r", "-d", "-z", "--full-tree", commit)
	for entry := range strings.SplitSeq(string(list), "\x00") {
		head, dir, _ := strings.Cut(entry, "\t")
		fields := strings.Fields(head) // the mode, the type and the ID
		isSubmodule := len(fields) == 3 && fields[1] == "commit"
		if isSubmodule && slices.Contains(strings.Split(string(target), "/"), path.Base(dir)) {
			r.links[name] += linkID + fields[2]
		}
	}
	return cmp.Or(targetErr, err)
}

// mayHaveChangedLink reports whether the other version, a revision or a working tree, differs in one of r.links.
func (r revision) mayHaveChangedLink(ctx context.Context, other revision) bool {
	for name, id := range r.links {
		state := []byte(other.links[name])
		if other.dir == "" {
			state, _ = runGit(ctx, nil, "-C", other.path, "submodule", "status", "--", name) // an error counts as a change
		}
		if !bytes.Contains(state, []byte(id)) {
			return true
		}
	}
	return false
}

// extractFiles writes objects, which has one ID per line, to the files with the given names.
func (r *revision) extractFiles(ctx context.Context, names []string, objects []byte) error {
	text, err := runGit(ctx, objects, "cat-file", "--batch")
	if err != nil {
		return err
	}
	for _, name := range names {
		var object, kind string
		var size int
		head, rest, _ := bytes.Cut(text, []byte("\n"))
		if _, err := fmt.Sscan(string(head), &object, &kind, &size); err != nil || size >= len(rest) || !filepath.IsLocal(name) {
			return fmt.Errorf("%s: the output of git is truncated", name)
		}
		file := filepath.Join(r.path, filepath.FromSlash(name))
		if err := os.MkdirAll(filepath.Dir(file), 0o700); err != nil {
			return err
		}
		if err := os.WriteFile(file, rest[:size], 0o600); err != nil {
			return err
		}
		text = rest[size+1:]
	}
	return nil
}

// filesWithObjects returns the files of a tree that contain the word apiVersion.
func filesWithObjects(ctx context.Context, tree string) (map[string]bool, error) {
	word := strings.Join(strings.Split("apiVersion", ""), "[^a-z]?") // UTF-16 has a zero byte between the letters
	list, err := runGit(ctx, nil, "grep", "-lzE", "--no-color", "--no-recurse-submodules", "--full-name", word, tree, "--", ":/")
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 1 { // no match
		err = nil
	}
	files := map[string]bool{}
	for name := range strings.SplitSeq(string(list), "\x00") {
		files[strings.TrimPrefix(name, tree+":")] = true
	}
	return files, err
}

// runGit runs git in the current directory and returns its standard output.
func runGit(ctx context.Context, stdin []byte, args ...string) ([]byte, error) {
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "git", args...)
	cmd.Stdin = bytes.NewReader(stdin)
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	err := cmd.Run()
	switch line := phrase.FirstLine(stderr.String()); {
	case errors.Is(err, exec.ErrNotFound):
		return nil, errors.New("git was not found in PATH")
	case err != nil && line != "":
		return nil, errors.New("git: " + strings.TrimPrefix(line, "fatal: "))
	case err != nil:
		return nil, fmt.Errorf("git %s: %w", args[0], err)
	}
	return stdout.Bytes(), nil
}

func (r revision) remove() { _ = os.RemoveAll(r.dir) }

// restorePaths replaces the temporary path in text with the REV:PATH that the user gave.
func (r revision) restorePaths(text string) string {
	if r.dir == "" {
		return text
	}
	return strings.ReplaceAll(text, r.path, strings.TrimSuffix(r.name, "/"))
}

// revisionError wraps an error so that its message shows REV:PATH instead of the temporary path.
type revisionError struct {
	error
	revision
}

func (e revisionError) Error() string { return e.restorePaths(e.error.Error()) }

func (e revisionError) Unwrap() error { return e.error }
