package impact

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

	"github.com/kithnet/kith/cmd/kith/internal/input"
	"github.com/kithnet/kith/cmd/kith/internal/output"
)

// revision is a file or directory from a git revision (REV:PATH), extracted into a temporary directory.
type revision struct {
	name   string // REV:PATH, as given on the command line
	path   string // location of the extracted file or directory
	dir    string // temporary directory, deleted by remove
	absent bool   // the path does not exist in the revision
	// links lists the symbolic links and submodules, which are not extracted.
	links []string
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
	if err := r.extractTree(ctx); err != nil {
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
// Git resolves it from the repository's root, so the comparison would use the wrong files. other names the other version.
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

// extractTree writes the manifests of a directory in the revision to r.dir. It does not use git archive, which omits
// files marked export-ignore in .gitattributes.
func (r *revision) extractTree(ctx context.Context) error {
	list, err := runGit(ctx, nil, "ls-tree", "-r", "-l", "-z", "--full-tree", r.name)
	if err != nil {
		return err
	}
	hasObjects, err := r.filesWithObjects(ctx)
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
			if slices.Contains([]string{".yaml", ".yml", ".json"}, path.Ext(name)) {
				return fmt.Errorf("%s is a symbolic link: specify its target instead", name)
			}
			r.links = append(r.links, name)
			continue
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
		names = append(names, name)
		fmt.Fprintln(&objects, fields[2])
	}
	text, err := runGit(ctx, objects.Bytes(), "cat-file", "--batch")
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
		file := filepath.Join(r.dir, filepath.FromSlash(name))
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

// filesWithObjects returns the files of a directory in the revision that contain the word apiVersion.
func (r *revision) filesWithObjects(ctx context.Context) (map[string]bool, error) {
	word := strings.Join(strings.Split("apiVersion", ""), "[^a-z]?") // UTF-16 has a zero byte between the letters
	list, err := runGit(ctx, nil, "grep", "-lzE", "--no-color", "--no-recurse-submodules", "--full-name", word, r.name, "--", ":/")
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == 1 { // no match
		return nil, nil
	}
	files := map[string]bool{}
	for name := range strings.SplitSeq(string(list), "\x00") {
		files[strings.TrimPrefix(name, r.name+":")] = true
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
	switch line := output.FirstLine(stderr.Bytes()); {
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
