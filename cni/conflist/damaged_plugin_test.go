package conflist

import (
	"os"
	"path/filepath"
	"testing"
)

func TestSharedPluginIsReplacedOnlyIfDamaged(t *testing.T) {
	program, err := os.ReadFile("/proc/self/exe")
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "source"), []byte("new"), 0o755); err != nil {
		t.Fatal(err)
	}
	for name, tt := range map[string]struct {
		content []byte
		want    bool
	}{
		"binary": {program, false}, "script": {[]byte("#!/bin/sh\n"), false},
		"empty": {nil, true}, "zeros": {make([]byte, 4096), true}, "truncated": {program[:len(program)/4], true},
	} {
		if err := os.WriteFile(filepath.Join(dir, name), tt.content, 0o755); err != nil {
			t.Fatal(err)
		}
		if err := installMissing(filepath.Join(dir, "source"), dir, name); err != nil {
			t.Fatal(err)
		}
		if after, err := os.ReadFile(filepath.Join(dir, name)); err != nil || (string(after) == "new") != tt.want {
			t.Errorf("%s: got %d bytes (%v), want it replaced: %t", name, len(after), err, tt.want)
		}
	}
}
