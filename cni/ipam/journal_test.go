package ipam

import (
	"bytes"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/kithnet/kith/cni"
)

// sampleJournal returns a journal with every kind of entry, the end offset of each line, and the state after each line.
func sampleJournal(t testing.TB) (data []byte, ends []int, states []*allocationState) {
	t.Helper()
	a, b := newAttachment("a"), newAttachment("b")
	a.Addresses = []netip.Addr{netip.MustParseAddr("10.1.0.2"), netip.MustParseAddr("fd00::2")}
	b.Addresses = []netip.Addr{netip.MustParseAddr("10.1.0.3")}
	for i, e := range []journalEntry{
		{Op: opHeader, Version: formatVersion},
		{Op: opQueueFreed, Addresses: []netip.Addr{netip.MustParseAddr("10.1.0.9")}},
		{Op: opPutAttachment, Attachment: &a},
		{Op: opPutAttachment, Attachment: &b},
		{Op: opCommit, Key: &a.Key},
		{Op: opFreeAttachment, Key: &b.Key},
	} {
		line, err := encodeLine(e)
		if err != nil {
			t.Fatal(err)
		}
		data = append(data, line...)
		st, err := parseJournal(data)
		if err != nil {
			t.Fatalf("line %d: %v", i+1, err)
		}
		ends, states = append(ends, len(data)), append(states, st)
	}
	return data, ends, states
}

func expectEqualState(t *testing.T, want, got *allocationState) {
	t.Helper()
	if diff := cmp.Diff(want, got, cmp.AllowUnexported(allocationState{}, freedQueue{}), cmpopts.EquateComparable(netip.Addr{}), cmpopts.EquateEmpty()); diff != "" {
		t.Error(diff)
	}
}

// TestTruncatedJournalKeepsCompleteLines simulates a crash at every byte offset, and checks that all fully written
// entries are recovered.
func TestTruncatedJournalKeepsCompleteLines(t *testing.T) {
	data, ends, states := sampleJournal(t)
	for n := ends[0]; n <= len(data); n++ {
		whole := 0
		for whole+1 < len(ends) && ends[whole+1] <= n {
			whole++
		}
		tails := map[string][]byte{"": nil, "zeros": make([]byte, 40), "garbage": []byte("\x00\xff{}\n")}
		for name, tail := range tails {
			if name == "garbage" && n != ends[whole] {
				continue
			}
			got, err := parseJournal(append(bytes.Clone(data[:n]), tail...))
			if err != nil {
				t.Fatalf("truncated at byte %d, with tail %q: %v", n, name, err)
			}
			expectEqualState(t, states[whole], got)
		}
	}
}

func TestStoreWithTornLastLineOpensAndAcceptsWrites(t *testing.T) {
	data, _, _ := sampleJournal(t)
	dir := t.TempDir()
	path := filepath.Join(dir, journalFileName)
	if err := os.WriteFile(path, data[:len(data)-7], 0o600); err != nil {
		t.Fatal(err)
	}
	s := openStore(t, dir, "10.1.0.0/24")
	if n := len(s.List()); n != 2 {
		t.Errorf("got %d attachments, want 2", n)
	}
	mustRelease(t, s, "b")
	if n := len(reopenStore(t, s, dir).List()); n != 1 {
		t.Errorf("got %d attachments, want 1", n)
	}
}

func TestCorruptJournalIsRejected(t *testing.T) {
	data, ends, _ := sampleJournal(t)
	// Corrupt each byte up to, but excluding, the newline before the last line. Corrupting that newline would merge the
	// last two lines, which is indistinguishable from a torn write.
	for n := range ends[len(ends)-2] - 1 {
		bad := bytes.Clone(data)
		bad[n] ^= 0x04
		if _, err := parseJournal(bad); err == nil || !strings.Contains(err.Error(), "line ") {
			t.Fatalf("byte %d corrupted: got %v, want an error with a line number", n, err)
		}
	}
	dir := t.TempDir()
	path := filepath.Join(dir, journalFileName)
	data[ends[2]+3] ^= 0xff
	if err := os.WriteFile(path, data, 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := Open(dir)
	if err == nil || !strings.Contains(err.Error(), path) || !strings.Contains(err.Error(), "line 4") {
		t.Errorf("error %v does not name file and line", err)
	}
	if after, _ := os.ReadFile(path); !bytes.Equal(after, data) {
		t.Error("Open modified a corrupt journal")
	}
}

func TestInconsistentJournalEntriesAreRejected(t *testing.T) {
	data, _, _ := sampleJournal(t)
	a, taken, link := newAttachment("a"), newAttachment("c"), newAttachment("d")
	taken.Addresses = []netip.Addr{netip.MustParseAddr("fd00::2")}
	link.HostInterface = a.HostInterface
	twice := newAttachment("e")
	twice.Addresses = []netip.Addr{netip.MustParseAddr("10.1.0.7"), netip.MustParseAddr("10.1.0.7")}
	for name, e := range map[string]journalEntry{
		"unknown operation":               {Op: "move"},
		"second header":                   {Op: opHeader, Version: formatVersion},
		"attachment twice":                {Op: opPutAttachment, Attachment: &a},
		"address of another attachment":   {Op: opPutAttachment, Attachment: &taken},
		"interface of another attachment": {Op: opPutAttachment, Attachment: &link},
		"address twice":                   {Op: opPutAttachment, Attachment: &twice},
		"put without an attachment":       {Op: opPutAttachment},
		"put without a key":               {Op: opPutAttachment, Attachment: &cni.Attachment{}},
		"free without a key":              {Op: opFreeAttachment},
		"free of an unknown key":          {Op: opFreeAttachment, Key: &twice.Key},
		"commit of an unknown key":        {Op: opCommit, Key: &twice.Key},
		"used address queued as freed":    {Op: opQueueFreed, Addresses: taken.Addresses},
		"freed address queued twice":      {Op: opQueueFreed, Addresses: []netip.Addr{netip.MustParseAddr("10.1.0.9")}},
	} {
		line, err := encodeLine(e)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := parseJournal(append(bytes.Clone(data), line...)); err == nil || !strings.Contains(err.Error(), "line 7") {
			t.Errorf("%s: got %v, want an error for line 7", name, err)
		}
	}
	future, _ := encodeLine(journalEntry{Op: opHeader, Version: formatVersion + 1})
	for _, bad := range [][]byte{future, []byte("x"), []byte("x\n"), make([]byte, 100)} {
		if _, err := parseJournal(bad); err == nil || !strings.Contains(err.Error(), "line 1") {
			t.Errorf("%q: got %v, want an error for line 1", bad, err)
		}
	}
}

// TestCompactedJournalPreservesState checks that a compacted journal replays to the same state, including the order of
// IP reuse.
func TestCompactedJournalPreservesState(t *testing.T) {
	_, _, states := sampleJournal(t)
	want := states[len(states)-1]
	for i := range 1000 {
		want.freed.push(netip.AddrFrom4([4]byte{10, 9, byte(i >> 8), byte(i)}))
	}
	short, err := want.encode()
	if err != nil {
		t.Fatal(err)
	}
	got, err := parseJournal(short)
	if err != nil {
		t.Fatal(err)
	}
	expectEqualState(t, want, got)
}

func FuzzParse(f *testing.F) {
	data, ends, _ := sampleJournal(f)
	f.Add(data)
	f.Add(data[:ends[2]+5])
	f.Add([]byte{})
	f.Add(fmt.Appendf(nil, "%08x x\n", checksum([]byte("x"))))
	f.Fuzz(func(t *testing.T, data []byte) {
		st, err := parseJournal(data)
		if err != nil {
			return
		}
		again, err := st.encode()
		if err != nil {
			t.Fatal(err)
		}
		back, err := parseJournal(again)
		if err != nil {
			t.Fatalf("the re-encoded journal does not parse: %v", err)
		}
		expectEqualState(t, st, back)
	})
}
