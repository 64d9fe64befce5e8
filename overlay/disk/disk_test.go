package disk

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/overlay/claim"
)

func sampleCache() overlay.Cache {
	return overlay.Cache{
		Nodes: []overlay.Node{{
			Name: "a", UID: "1", Created: time.Unix(100, 0).UTC(), RequestedPodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.244.1.0/24")},
			InternalIPs: []netip.Addr{netip.MustParseAddr("192.0.2.1")}, SigningKey: "key", Claim: "claim",
			LostIPs: []netip.Addr{netip.MustParseAddr("192.0.2.1")},
		}},
		GossipKeys: [][]byte{{1, 2}, {3}},
	}
}

func TestCacheAndClaimRoundTrip(t *testing.T) {
	f := Dir(filepath.Join(t.TempDir(), "state"))
	if m, err := f.LoadCache(); err != nil || len(m.Nodes) != 0 {
		t.Errorf("without a file: got %v, %v, want the zero value", m, err)
	}
	if own, err := f.LoadClaim(); err != nil || own.Signed != nil {
		t.Errorf("without a file: got %v, %v, want the zero value", own, err)
	}
	for range 2 {
		if err := errors.Join(f.SaveCache(sampleCache()), f.SaveClaim(claim.Stored{UID: "1", Signed: []byte{9}})); err != nil {
			t.Fatal(err)
		}
	}
	m, err := f.LoadCache()
	if diff := cmp.Diff(sampleCache(), m, cmpopts.EquateComparable(netip.Prefix{}, netip.Addr{})); diff != "" || err != nil {
		t.Errorf("%s (%v)", diff, err)
	}
	if own, err := f.LoadClaim(); err != nil || own.UID != "1" || !bytes.Equal(own.Signed, []byte{9}) {
		t.Errorf("got claim %v, %v, want the saved one", own, err)
	}
	entries, _ := os.ReadDir(string(f))
	if len(entries) != 2 {
		t.Errorf("got files %v, want two", entries)
	}
	for _, e := range entries {
		if info, err := e.Info(); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%s has mode %v, want 0600", e.Name(), info.Mode())
		}
	}
}

// TestCorruptFileIsRejected checks that a state file is rejected entirely, with an error that includes its path, if it
// is truncated or modified at any offset, or replaced by a different state file.
func TestCorruptFileIsRejected(t *testing.T) {
	f := Dir(t.TempDir())
	path := filepath.Join(string(f), cacheFile)
	if err := errors.Join(f.SaveCache(sampleCache()), f.SaveClaim(claim.Stored{UID: "1"})); err != nil {
		t.Fatal(err)
	}
	good, _ := os.ReadFile(path)
	own, _ := os.ReadFile(filepath.Join(string(f), claimFile))
	bad := [][]byte{own, []byte("kith mesh 2 x\n{}"), append(bytes.Clone(good), '\n'), []byte("\n")}
	for i := range good {
		flipped := bytes.Clone(good)
		flipped[i] ^= 1
		bad = append(bad, good[:i], flipped)
	}
	for _, text := range bad {
		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		m, err := f.LoadCache()
		if !errors.Is(err, errInvalidFile) || !strings.Contains(err.Error(), path) || len(m.Nodes) != 0 {
			t.Fatalf("%q: got %v, %v, want ErrRefused with the path", text, m, err)
		}
	}
}

func TestLoadSignerGeneratesKeyOnce(t *testing.T) {
	f := Dir(filepath.Join(t.TempDir(), "state"))
	first, err := f.LoadSigner()
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(string(f), signerFile)
	if err := os.Chmod(path, 0o644); err != nil {
		t.Fatal(err)
	}
	second, err := f.LoadSigner()
	if err != nil || first != second {
		t.Errorf("the key changed at the second start (%v)", err)
	}
	for name, want := range map[string]fs.FileMode{string(f): 0o700, path: 0o600} {
		if info, err := os.Stat(name); err != nil || info.Mode().Perm() != want {
			t.Errorf("mode of %s: %v, want %v", name, info.Mode(), want)
		}
	}
	if !first.Public().Verify([]byte("m"), first.Sign([]byte("m"))) {
		t.Error("the signature does not verify")
	}
	for _, content := range []string{"", "c2VjcmV0", "secret!", strings.Repeat("A", 43) + "="} {
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		_, err := f.LoadSigner()
		if err == nil || !strings.Contains(err.Error(), path) || content != "" && strings.Contains(err.Error(), content) {
			t.Errorf("%q: got error %v, want one with the path but not the contents", content, err)
		}
	}
}

func TestSignerIsRedactedInLogs(t *testing.T) {
	s, err := Dir(t.TempDir()).LoadSigner()
	if err != nil {
		t.Fatal(err)
	}
	var log bytes.Buffer
	slog.New(slog.NewJSONHandler(&log, nil)).Info("key", "key", s)
	slog.New(slog.NewTextHandler(&log, nil)).Info("key", "key", s)
	shown := log.String() + fmt.Sprintf("%s %v %+v %#v %d %x", s, s, s, s, s, s)
	for _, form := range []string{base64.StdEncoding.EncodeToString(s.seed[:]), fmt.Sprintf("%x", s.seed), fmt.Sprint(s.seed)} {
		if strings.Contains(shown, strings.Trim(form, "[]")) {
			t.Errorf("the output contains the key as %s", form)
		}
	}
}

// TestRepeatedWriteErrorsAreIdentical checks that a repeated write failure returns the same text, so that callers can
// log it once, and leaves no temporary file.
func TestRepeatedWriteErrorsAreIdentical(t *testing.T) {
	f := Dir(t.TempDir())
	path := filepath.Join(string(f), cacheFile)
	if err := os.MkdirAll(filepath.Join(path, "full"), 0o700); err != nil {
		t.Fatal(err)
	}
	first, second := f.SaveCache(sampleCache()), f.SaveCache(sampleCache())
	if first == nil || second == nil || first.Error() != second.Error() || !strings.Contains(first.Error(), path+":") {
		t.Errorf("got errors %v and %v, want identical ones that name the file", first, second)
	}
	if entries, err := os.ReadDir(string(f)); err != nil || len(entries) != 1 {
		t.Errorf("got files %v (%v), want no temporary file", entries, err)
	}
}

// TestSweepRemovesOnlyTempFiles checks that RemoveTempFiles removes the temporary files left by a crash, which may
// contain keys, and nothing else.
func TestSweepRemovesOnlyTempFiles(t *testing.T) {
	f := Dir(t.TempDir())
	if err := errors.Join(f.SaveCache(sampleCache()), f.SaveClaim(claim.Stored{UID: "1"}), os.Mkdir(filepath.Join(string(f), "ipam.tmp-1"), 0o700)); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"wireguard.keys", "preshared", cacheFile} {
		tmp, err := os.CreateTemp(string(f), name+".tmp-")
		if err == nil {
			_, err = tmp.WriteString("secret")
		}
		if err = errors.Join(err, tmp.Close()); err != nil {
			t.Fatal(err)
		}
	}
	if err := f.RemoveTempFiles(); err != nil {
		t.Fatal(err)
	}
	entries, err := os.ReadDir(string(f))
	if err != nil || len(entries) != 3 {
		t.Errorf("got files %v (%v) after Sweep, want three", entries, err)
	}
	if m, err := f.LoadCache(); err != nil || len(m.Nodes) != 1 {
		t.Errorf("got cache %v, %v after Sweep, want the saved one", m, err)
	}
	if err := Dir(filepath.Join(string(f), "none")).RemoveTempFiles(); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("Sweep of a missing directory: got %v, want ErrNotExist", err)
	}
}
