package artifacts

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestDemoUsesFirstPackageThatRuns(t *testing.T) {
	source := func(name, script string, err error) packageSource {
		return packageSource{name, []string{"etcd"}, func() (string, error) {
			dir := t.TempDir()
			return dir, errors.Join(err, os.WriteFile(filepath.Join(dir, "etcd"), []byte("#!/bin/sh\n"+script), 0o755))
		}}
	}
	b := &Builder{Cache: t.TempDir(), Module: "..", Progress: t.Output()}
	b.usePackages(t.Context(), []packageSource{
		source("unreachable", "echo unreachable", io.EOF), source("incompatible", "exit 1", nil),
		source("first", "echo first", nil), source("second", "echo second", nil),
	})
	path, err := b.Program(t.Context(), "etcd")
	if err != nil {
		t.Fatal(err)
	}
	if got, err := runCommand(t.Context(), "", nil, path); got != "first\n" {
		t.Errorf("got the program of %q (%v), want first", got, err)
	}
}

func TestDemoProgramsHavePackages(t *testing.T) {
	provided := []string{"node", "runc-clamp", "runc"} // the harness's own, and the one that every Set takes from Debian
	for _, source := range new(Builder).packageSources(t.Context()) {
		provided = append(provided, source.programs...)
	}
	bin, _, _ := Demo.contents()
	for _, name := range bin {
		if !slices.Contains(provided, name) {
			t.Errorf("no package provides the demo's %s", name)
		}
	}
}

func TestCondaProgramNamesMissingMicromamba(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	b := &Builder{Cache: t.TempDir(), Progress: t.Output()}
	_, err := b.CondaProgram(t.Context(), "etcd=3.4.16", "etcd")
	if !errors.Is(err, errNoMicromamba) || !strings.Contains(err.Error(), "etcd=3.4.16") {
		t.Errorf("got %v, want an error that names micromamba and the package", err)
	}
}
