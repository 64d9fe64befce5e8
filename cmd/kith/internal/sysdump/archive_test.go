package sysdump

import "testing"

// TestPlainFile: no node says where a file of an unpacked archive lands.
func TestPlainFile(t *testing.T) {
	for name, want := range map[string]bool{
		"table.nft": true, "conntrack-2.txt": true, "": false, "../../.bashrc": false, ".profile": false, "a/b": false, "a\x1b": false, "..": false,
	} {
		if got := plainFile(name); got != want {
			t.Errorf("%q: %t", name, got)
		}
	}
}
