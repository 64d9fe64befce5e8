package sysdump

import "testing"

// TestUnsafeFileNamesAreRejected checks that a node cannot choose where a file ends up when the archive is unpacked.
func TestUnsafeFileNamesAreRejected(t *testing.T) {
	for name, want := range map[string]bool{
		"table.nft": true, "conntrack-2.txt": true, "": false, "../../.bashrc": false, ".profile": false, "a/b": false, "a\x1b": false, "..": false,
	} {
		if got := isSafeFileName(name); got != want {
			t.Errorf("%q: got %t, want %t", name, got, want)
		}
	}
}
