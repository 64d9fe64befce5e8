package ipam

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/kithnet/kith/cni"
)

func TestRecoveryReplacesOnlyCorruptJournals(t *testing.T) {
	valid, _, _ := sampleJournal(t)
	newer, _ := encodeLine(journalEntry{Op: opHeader, Version: formatVersion + 1})
	for name, tt := range map[string]struct {
		content []byte
		corrupt bool
		err     error
	}{
		"valid":            {content: valid},
		"torn last line":   {content: valid[:len(valid)-3]},
		"newer format":     {content: newer, err: errNewerFormat},
		"zeros":            {content: make([]byte, len(valid)), corrupt: true},
		"empty":            {corrupt: true},
		"truncated header": {content: valid[:20], corrupt: true},
		"garbled version":  {content: bytes.Replace(valid, []byte(`"version":1`), []byte(`"version":3`), 1), corrupt: true},
	} {
		dir := t.TempDir()
		path := filepath.Join(dir, journalFileName)
		if err := os.WriteFile(path, tt.content, 0o600); err != nil {
			t.Fatal(err)
		}
		s, err := OpenAndRecover(dir, func([]cni.Attachment) ([]cni.Attachment, error) { return nil, nil })
		if !errors.Is(err, tt.err) {
			t.Fatalf("%s: got the error %v, want %v", name, err, tt.err)
		}
		if kept, err := os.ReadFile(path + ".damaged"); (err == nil) != tt.corrupt || tt.corrupt && !bytes.Equal(kept, tt.content) {
			t.Errorf("%s: got the damaged file %q (%v), want a copy: %t", name, kept, err, tt.corrupt)
		}
		if err == nil {
			mustAllocate(t, reopenStore(t, s, dir, "10.1.0.0/24"), "new")
		} else if after, _ := os.ReadFile(path); !bytes.Equal(after, tt.content) {
			t.Errorf("%s: got the journal %q, want it unchanged", name, after)
		}
	}
}
