package kernel

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/kithnet/kith/policy/conntrack"
)

func TestTableUsageIsReadFromProcSys(t *testing.T) {
	dir := t.TempDir()
	if _, _, err := New(dir).Usage(); !errors.Is(err, conntrack.ErrUnavailable) {
		t.Errorf("without conntrack: got %v, want ErrAbsent", err)
	}
	netfilterDir := filepath.Join(dir, "net/netfilter")
	if err := os.MkdirAll(netfilterDir, 0o755); err != nil {
		t.Fatal(err)
	}
	for name, text := range map[string]string{"nf_conntrack_count": "17\n", "nf_conntrack_max": "262144\n"} {
		if err := os.WriteFile(filepath.Join(netfilterDir, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if count, capacity, err := New(dir).Usage(); count != 17 || capacity != 262144 || err != nil {
		t.Errorf("Fill = %d, %d, %v, want 17, 262144, nil", count, capacity, err)
	}
	if err := os.WriteFile(filepath.Join(netfilterDir, "nf_conntrack_max"), []byte("many"), 0o644); err != nil {
		t.Fatal(err)
	}
	if _, _, err := New(dir).Usage(); err == nil {
		t.Error("got no error for a malformed number")
	}
}
