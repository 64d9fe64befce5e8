package cluster

import (
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestOldClusterIsRemovedOnlyIfOwnerExited(t *testing.T) {
	exited := exec.Command("true")
	if err := exited.Run(); err != nil {
		t.Fatal(err)
	}
	tests := []struct {
		name  string
		owner Process
		want  string
	}{
		{"owner is running", CurrentProcess(), "uses it"},
		{"no owner", Process{}, "take it down first"},
		{"owner has exited", Process{PID: exited.Process.Pid, Start: "1"}, ""},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			c := &Cluster{Spec: Spec{Name: "zzroom", Owner: tt.owner}, dir: t.TempDir() + "/zzroom", progress: io.Discard}
			if err := os.Mkdir(c.dir, 0o755); err != nil {
				t.Fatal(err)
			}
			if err := c.save(); err != nil {
				t.Fatal(err)
			}
			err := c.removeAbandoned()
			if got := err == nil; got != (tt.want == "") || (err != nil && !strings.Contains(err.Error(), tt.want)) {
				t.Errorf("got error %v, want %q", err, tt.want)
			}
			_, statErr := os.Stat(c.dir)
			if (statErr == nil) != (tt.want != "") {
				t.Errorf("stat of the cluster's directory: got %v, want it removed only if the owner has exited", statErr)
			}
		})
	}
}

// TestClusterDirWithoutStateFileIsRemoved checks the case in which an interrupted Down deleted state.json but not the
// other files.
func TestClusterDirWithoutStateFileIsRemoved(t *testing.T) {
	c := &Cluster{Spec: Spec{Name: "zzroom"}, dir: t.TempDir() + "/zzroom", progress: io.Discard}
	if err := os.MkdirAll(c.imageDir(), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := c.removeAbandoned(); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(c.dir); !os.IsNotExist(err) {
		t.Errorf("stat of the cluster's directory: got %v, want it removed", err)
	}
}
