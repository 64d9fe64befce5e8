package render

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

func TestRunnerEndsAProgramAtItsLimits(t *testing.T) {
	if _, err := (Runner{Timeout: time.Millisecond}).Run(t.Context(), "sleep", "600"); !errors.Is(err, ErrTimeout) {
		t.Errorf("got %v, want %v", err, ErrTimeout)
	}
	if _, err := (Runner{Timeout: time.Hour}).Run(t.Context(), "cat", "/dev/zero"); !errors.Is(err, ErrTooLarge) {
		t.Errorf("got %v, want %v", err, ErrTooLarge)
	}
}

func TestErrorTextOmitsStandardError(t *testing.T) {
	_, err := Runner{Timeout: time.Hour}.Run(t.Context(), "sh", "-c", "echo hunter2 >&2; exit 1")
	if failure, ok := errors.AsType[*Error](err); !ok || string(failure.Stderr) != "hunter2" || strings.Contains(err.Error(), "hunter2") {
		t.Errorf("got %v, want an Error with the output only in Stderr", err)
	}
}

func TestKustomizeFallsBackToTheProgramOfThatName(t *testing.T) {
	echo, err := exec.LookPath("echo")
	if err != nil {
		t.Fatal(err)
	}
	bin, r := t.TempDir(), Runner{Timeout: time.Hour}
	t.Setenv("PATH", bin)
	if _, err := r.Kustomize(t.Context(), "dir"); !errors.Is(err, exec.ErrNotFound) {
		t.Errorf("got %v, want %v", err, exec.ErrNotFound)
	}
	if err := os.WriteFile(filepath.Join(bin, "kustomize"), []byte("#!/bin/sh\n"+echo+` "$@"`), 0o700); err != nil {
		t.Fatal(err)
	}
	if out, err := r.Kustomize(t.Context(), "dir"); string(out) != "build dir\n" {
		t.Errorf("got %q and %v, want the arguments build dir", out, err)
	}
}
