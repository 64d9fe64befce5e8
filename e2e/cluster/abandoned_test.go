package cluster

import (
	"io"
	"os"
	"path/filepath"
	"testing"
)

func TestOnlyClustersOfExitedOwnersAreRemoved(t *testing.T) {
	exited := Process{PID: os.Getpid(), Start: "0"} // an earlier process with the same PID
	cases := []struct {
		name                   string
		owner                  Process
		holdsName, wantRemoved bool
	}{
		{"zzexited", exited, false, true},
		{"zzinuse", parentProcess(), true, false},
		{"zzalive", parentProcess(), false, false},
		{"zzkept", Process{}, false, false},
		{"zzreused", exited, true, false}, // the next test is removing it
	}
	dir := t.TempDir()
	for _, tt := range cases {
		c := &Cluster{Spec: Spec{Name: tt.name, Owner: tt.owner}, dir: filepath.Join(dir, tt.name), progress: io.Discard}
		if err := c.claimName(t.Context()); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(c.releaseName)
		if !tt.holdsName {
			c.releaseName()
		}
	}
	if err := RemoveAllAbandoned(dir, io.Discard); err != nil {
		t.Fatal(err)
	}
	for _, tt := range cases {
		_, err := os.Stat(filepath.Join(dir, tt.name))
		if removed := os.IsNotExist(err); removed != tt.wantRemoved {
			t.Errorf("%s: got removed=%t, want %t", tt.name, removed, tt.wantRemoved)
		}
	}
}
