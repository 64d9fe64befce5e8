package netwalk

import (
	"testing"

	"github.com/kithnet/kith/overlay"
)

func TestMarksEqualThoseOfTheMesh(t *testing.T) {
	got, want := [2]uint32{underlayMark, tunnelMark}, [2]uint32{overlay.UnderlayMark, overlay.TunnelMark}
	if got != want {
		t.Errorf("got the marks %#x, want %#x", got, want)
	}
}
