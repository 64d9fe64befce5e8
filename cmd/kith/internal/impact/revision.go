package impact

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"

	"github.com/kithnet/kith/cmd/kith/internal/output"
)

// revision is a file or a folder as git has it, REV:PATH, written to a folder of its own.
type revision struct {
	name string // as the person wrote it
	path string // where it is now
	dir  string // to remove afterwards
}

// isRevision says whether text names something in git: a file whose name has a colon goes first.
func isRevision(text string) bool {
	_, err := os.Stat(text)
	return err != nil && strings.Contains(text, ":")
}

// checkOut writes what git has under a name to a new folder.
func checkOut(ctx context.Context, name string) (r revision, err error) {
	name = strings.TrimSuffix(name, "/")
	r.name = name
	if strings.HasPrefix(name, "-") {
		return r, fmt.Errorf("read %s: no revision begins with a hyphen", name)
	}
	kind, err := git(ctx, nil, "cat-file", "-t", name)
	if err != nil {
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
	if strings.TrimSpace(string(kind)) == "blob" {
		text, err := git(ctx, nil, "cat-file", "blob", name)
		if err != nil {
			return r, fmt.Errorf("read %s: %w", name, err)
		}
		_, file, _ := strings.Cut(name, ":")
		r.path = filepath.Join(r.dir, path.Base(file))
		return r, os.WriteFile(r.path, text, 0o600)
	}
	r.path = r.dir
	if err := r.writeTree(ctx); err != nil {
		return r, fmt.Errorf("read %s: %w", name, err)
	}
	return r, nil
}

// writeTree writes the manifests of a folder. Git's own export would leave out what .gitattributes say.
func (r revision) writeTree(ctx context.Context) error {
	list, err := git(ctx, nil, "ls-tree", "-r", "-z", "--full-tree", r.name)
	if err != nil {
		return err
	}
	var names []string
	var objects bytes.Buffer
	for entry := range strings.SplitSeq(string(list), "\x00") {
		about, name, _ := strings.Cut(entry, "\t") // mode, type and object, then the name
		fields := strings.Fields(about)
		if len(fields) != 3 || fields[1] != "blob" || !isManifestName(name) {
			continue
		}
		if fields[0] == "120000" {
			return fmt.Errorf("%s is a symbolic link: name what it leads to", name)
		}
		names = append(names, name)
		fmt.Fprintln(&objects, fields[2])
	}
	text, err := git(ctx, objects.Bytes(), "cat-file", "--batch")
	if err != nil {
		return err
	}
	for _, name := range names {
		var object, kind string
		var size int
		head, rest, _ := bytes.Cut(text, []byte("\n"))
		if _, err := fmt.Sscan(string(head), &object, &kind, &size); err != nil || size >= len(rest) || !filepath.IsLocal(name) {
			return fmt.Errorf("%s: git's answer is cut short", name)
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

func isManifestName(name string) bool {
	switch path.Ext(name) {
	case ".yaml", ".yml", ".json":
		return true
	}
	return false
}

// git runs git where the person is, and returns what it writes.
func git(ctx context.Context, stdin []byte, args ...string) ([]byte, error) {
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "git", args...)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(stdin), &stdout, &stderr
	err := cmd.Run()
	switch line := output.FirstLine(stderr.Bytes()); {
	case errors.Is(err, exec.ErrNotFound):
		return nil, errors.New("there is no git in the PATH")
	case err != nil && line != "":
		return nil, errors.New("git: " + strings.TrimPrefix(line, "fatal: "))
	case err != nil:
		return nil, fmt.Errorf("git %s: %w", args[0], err)
	}
	return stdout.Bytes(), nil
}

func (r revision) remove() {
	if r.dir != "" {
		_ = os.RemoveAll(r.dir)
	}
}

// named puts the name of the revision into texts about its files.
func (r revision) named(text string) string {
	if r.dir == "" {
		return text
	}
	return strings.ReplaceAll(text, r.path, r.name)
}

// inRevision is an error about files of a revision.
type inRevision struct {
	error
	revision
}

func (e inRevision) Error() string { return e.named(e.error.Error()) }

func (e inRevision) Unwrap() error { return e.error }
