package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
)

const (
	// javaScriptToolsDir has the pinned versions of ESLint and TypeScript, and ESLint's configuration. ESLint stays
	// at version 9, because version 10 does not run on Debian 12's Node.js.
	javaScriptToolsDir = "tools/javascript"
	eslintConfig       = "eslint.config.js"
)

// isUncheckedJavaScript reports whether a file is exempt from ESLint and tsc. Do not add files to the list.
func isUncheckedJavaScript(name string) bool {
	dir, file := path.Split(name)
	return dir == "cli/ui/page/vendor/" ||
		dir == "cli/ui/page/" && slices.Contains([]string{"app.js", "layout.js", "lists.js", "map.js", "model.js", "parts.js"}, file)
}

// checkedJavaScriptFiles returns the repository's JavaScript files that must pass ESLint and tsc.
func checkedJavaScriptFiles(repository fs.FS) (files []string, err error) {
	err = fs.WalkDir(repository, ".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (name == ".git" || name == "build" || entry.Name() == "node_modules"):
			return fs.SkipDir
		case slices.Contains([]string{".js", ".mjs", ".cjs"}, path.Ext(name)) && !isUncheckedJavaScript(name):
			files = append(files, name)
		}
		return nil
	})
	return files, err
}

// checkJavaScript runs ESLint, and tsc in strict mode, which requires JSDoc types.
func checkJavaScript(ctx context.Context, r runner) error {
	files, err := checkedJavaScriptFiles(os.DirFS(r.root))
	if err != nil {
		return err
	}
	dir, err := r.installJavaScriptTools(ctx)
	if err != nil {
		return err
	}
	// The configuration imports packages, which resolve only next to the installed copy.
	config := filepath.Join(dir, eslintConfig)
	typed := slices.Clone(files)
	typed[slices.Index(typed, path.Join(javaScriptToolsDir, eslintConfig))] = config
	bin := filepath.Join(dir, "node_modules", ".bin")
	return r.runAll(ctx,
		command{args: append([]string{filepath.Join(bin, "eslint"), "--config", config, "--max-warnings", "0"}, files...)},
		command{args: append([]string{
			filepath.Join(bin, "tsc"), "--allowJs", "--checkJs", "--strict", "--noEmit", "--skipLibCheck", "--target", "es2023", "--module", "preserve",
		}, typed...)},
	)
}

// installJavaScriptTools installs the npm packages into the cache, once for each content of javaScriptToolsDir, and
// returns the directory. It installs Debian's Node.js if the machine has none.
func (r runner) installJavaScriptTools(ctx context.Context) (string, error) {
	if err := r.ensureProgram(ctx, npm().name, npm().packages...); err != nil {
		return "", fmt.Errorf("ESLint and tsc need Node.js 18.18 or later: %v", err)
	}
	cache, err := cacheDir()
	if err != nil {
		return "", err
	}
	sources, digest := map[string][]byte{}, sha256.New()
	for _, name := range []string{"package.json", "package-lock.json", eslintConfig} {
		if sources[name], err = os.ReadFile(filepath.Join(r.root, javaScriptToolsDir, name)); err != nil {
			return "", err
		}
		digest.Write(sources[name])
	}
	dir := filepath.Join(cache, "tools", fmt.Sprintf("javascript-%x", digest.Sum(nil)[:6]))
	complete := filepath.Join(dir, ".complete")
	if _, err := os.Stat(complete); err == nil {
		return dir, nil
	}
	err = errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o755))
	for name, content := range sources {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), content, 0o644))
	}
	if err != nil {
		return "", err
	}
	if err := r.run(ctx, command{args: []string{"npm", "ci", "--prefix", dir, "--ignore-scripts", "--no-audit", "--no-fund"}}); err != nil {
		return "", err
	}
	return dir, os.WriteFile(complete, nil, 0o644)
}
