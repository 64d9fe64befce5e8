//go:build kernel

package kithtest

import (
	"os"
	"os/exec"
	"testing"
)

// RequireLegacyIPTables skips the test if iptables-legacy does not work on this kernel, and fails it instead if the
// variable CI is set. It runs the tool, because /proc/net/ip_tables_names exists only once the module is loaded.
func RequireLegacyIPTables(t *testing.T) {
	t.Helper()
	var out []byte
	var err error
	InNamespace(t, NewNamespace(t), func() { out, err = exec.Command("iptables-legacy", "-w", "-n", "-L").CombinedOutput() })
	if err != nil && os.Getenv("CI") != "" {
		t.Fatalf("iptables-legacy does not work: %v: %s", err, out)
	} else if err != nil {
		t.Skipf("NOT CHECKED here: iptables-legacy does not work: %v: %s", err, out)
	}
}
