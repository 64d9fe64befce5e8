package wireguard

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// TestMissingDeviceErrorQuotesWireGuardGoProblemFile checks that the error for a missing device includes the file in
// which wireguard-go explains its failure, truncated and on one line. Without that file, the error is plain
// errNotServed.
func TestMissingDeviceErrorQuotesWireGuardGoProblemFile(t *testing.T) {
	dir := t.TempDir()
	if err := notServedError(dir, "kith0"); err != errNotServed {
		t.Errorf("without a problem file: got %v, want ErrAbsent", err)
	}
	for text, want := range map[string]string{
		"open /dev/net/tun: operation not permitted\nuse another runc": `It reports: "open /dev/net/tun: operation not permitted\nuse another runc"`,
		strings.Repeat("x", 2*maxProblemBytes):                         strings.Repeat("x", maxProblemBytes) + `"`,
	} {
		if err := os.WriteFile(filepath.Join(dir, "kith0.problem"), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		err := notServedError(dir, "kith0")
		if !errors.Is(err, errNotServed) || !strings.HasSuffix(err.Error(), want) {
			t.Errorf("%v, want …%s", err, want)
		}
		if err := notServedError(dir, "kith1"); err != errNotServed {
			t.Errorf("for the other device: got %v, want ErrAbsent", err)
		}
	}
}
