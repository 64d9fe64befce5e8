package cluster

import (
	"io"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"

	"github.com/kithnet/kith/e2e/artifacts"
)

// newUnstartedCluster returns a cluster of one node that has certificates, but no network and no processes.
func newUnstartedCluster(t *testing.T, spec Spec) *Cluster {
	t.Helper()
	c := &Cluster{Spec: spec, Set: artifacts.Set{Dir: t.TempDir()}, dir: t.TempDir(), progress: io.Discard}
	c.Members = []Node{{Name: "zz-1", Addresses: []netip.Addr{netip.MustParseAddr("10.89.0.11")}}}
	if err := c.makeCertificates(t.Context()); err != nil {
		t.Fatal(err)
	}
	return c
}

func TestRestartKeepsCNIPluginDirectory(t *testing.T) {
	c := newUnstartedCluster(t, Spec{CNI: None, Stack: IPv4})
	if err := os.CopyFS(c.Set.CNI(), fstest.MapFS{"ptp": {}, "portmap": {}}); err != nil {
		t.Fatal(err)
	}
	n := c.Members[0]
	if _, err := c.writeNode(n); err != nil {
		t.Fatal(err)
	}
	dir := filepath.Join(c.NodeDir(n.Name), "cni-bin")
	if err := os.Remove(filepath.Join(dir, "portmap")); err != nil {
		t.Fatal(err)
	}
	n.Process = CurrentProcess()
	if _, err := c.writeNode(n); err != nil {
		t.Fatalf("second boot: %v", err)
	}
	if got, _ := os.ReadDir(dir); len(got) != 1 || got[0].Name() != "ptp" {
		t.Errorf("plugins after the second boot: got %v, want only ptp", got)
	}
}
