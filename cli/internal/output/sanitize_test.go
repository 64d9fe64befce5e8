package output

import (
	"bytes"
	"testing"
)

// TestSanitizeReplacesControlCharacters checks that text from a node or a tenant cannot send escape sequences to the
// terminal.
func TestSanitizeReplacesControlCharacters(t *testing.T) {
	var got bytes.Buffer
	w := Sanitize(&got)
	for _, part := range []string{"shop/web → api\t✓ ü\n", "\x1b]0;mine\x07", "\r\x7f", "\u009b2J \xc2", "\x9b2J"} {
		if n, err := w.Write([]byte(part)); n != len(part) || err != nil {
			t.Errorf("%q: %d, %v", part, n, err)
		}
	}
	if want := "shop/web → api\t✓ ü\n?]0;mine???¿2J ¿2J"; got.String() != want {
		t.Errorf("got %q, want %q", &got, want)
	}
}
