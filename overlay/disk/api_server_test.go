package disk

import (
	"net/netip"
	"slices"
	"testing"
)

func TestAPIServerFileKeepsItsFormat(t *testing.T) {
	const stored = "kith api-server 1 cc63969025e732419c0eb4fddcfb786714091d0c3c456a02304e834ef454607a\n" +
		`{"endpoints":["172.18.0.2:6443","[fc00::2]:6443"]}`
	want := []netip.AddrPort{netip.MustParseAddrPort("172.18.0.2:6443"), netip.MustParseAddrPort("[fc00::2]:6443")}
	dir := Dir(t.TempDir())
	if got, err := dir.LoadAPIServer(); got != nil || err != nil {
		t.Errorf("without a file: got %v and %v, want neither", got, err)
	}
	if err := dir.SaveAPIServer(want); err != nil {
		t.Fatal(err)
	}
	if text, err := dir.File(apiServerFile).Read(); string(text) != stored {
		t.Errorf("got the file %q (%v), want %q", text, err, stored)
	}
	if got, err := dir.LoadAPIServer(); !slices.Equal(got, want) {
		t.Errorf("got %v (%v), want %v", got, err, want)
	}
}
