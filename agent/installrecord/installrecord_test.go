package installrecord

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func readFixture(t testing.TB) []byte {
	t.Helper()
	data, err := os.ReadFile("testdata/record-v1")
	if err != nil {
		t.Fatal(err)
	}
	return data
}

func TestVersion1RecordIsReadAndWritten(t *testing.T) {
	want := Record{
		ActiveStateDir: "/data/kith", StateDirs: []string{"/var/lib/kith", "/data/kith"}, RunDirs: []string{"/run/kith"},
		BinDirs: []string{"/var/snap/microk8s/current/opt/cni/bin"}, ConfDirs: []string{"/etc/cni/net.d"},
		LoopbackDigests: []string{Digest([]byte("loopback"))}, KeysMissing: true,
	}
	got, err := decode(readFixture(t))
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
	dir := t.TempDir()
	if err := want.Save(dir); err != nil {
		t.Fatal(err)
	}
	if written, _ := os.ReadFile(filepath.Join(dir, FileName)); !bytes.Equal(written, readFixture(t)) {
		t.Errorf("the format has changed:\n%s", written)
	}
}

func TestTruncatedOrModifiedRecordNamesNoDirectory(t *testing.T) {
	data := readFixture(t)
	inputs := [][]byte{bytes.ReplaceAll(data, []byte("/data/kith"), []byte("/etc"))}
	for n := range data {
		inputs = append(inputs, data[:n])
	}
	for _, input := range inputs {
		if got, err := decode(input); err != nil || !cmp.Equal(got, Record{Damaged: true}) {
			t.Fatalf("%q: got %+v, %v", input, got, err)
		}
	}
}

func TestRecordOfLaterVersionIsNotReplaced(t *testing.T) {
	dir, later := t.TempDir(), bytes.Replace(readFixture(t), []byte("record 1"), []byte("record 2"), 1)
	if err := os.WriteFile(filepath.Join(dir, FileName), later, 0o600); err != nil {
		t.Fatal(err)
	}
	err := Update(dir, func(r *Record) { r.ActiveStateDir = "/new" })
	if after, _ := os.ReadFile(filepath.Join(dir, FileName)); !errors.Is(err, errUnsupportedVersion) || !bytes.Equal(after, later) {
		t.Errorf("got %v and the file\n%s", err, after)
	}
}

func TestOnlyKithsLoopbackPluginIsRecorded(t *testing.T) {
	for installed, want := range map[string]int{"Kith's": 1, "the distribution's": 0} {
		dir := t.TempDir()
		image := filepath.Join(dir, "image")
		err := errors.Join(os.WriteFile(image, []byte("Kith's"), 0o755), os.WriteFile(filepath.Join(dir, "loopback"), []byte(installed), 0o755),
			AddPlugins(dir, dir, image), AddPlugins(dir, dir, image))
		if r, _ := Load(dir); err != nil || len(r.LoopbackDigests) != want || len(r.BinDirs) != 1 {
			t.Errorf("%s: got %+v, %v", installed, r, err)
		}
	}
}

// FuzzDecode checks that a record with a valid checksum never yields a relative or unclean directory.
func FuzzDecode(f *testing.F) {
	_, body, _ := bytes.Cut(readFixture(f), []byte("\n"))
	f.Add(body)
	f.Add([]byte(`{"stateDirs": ["/var/../etc", ""]}`))
	f.Fuzz(func(t *testing.T, body []byte) {
		r, err := decode(append([]byte("kith install-record 1 "+Digest(body)+"\n"), body...))
		if err != nil {
			t.Fatal(err)
		}
		for _, dirs := range [][]string{r.StateDirs, r.RunDirs, r.BinDirs, r.ConfDirs} {
			for _, dir := range dirs {
				if !filepath.IsAbs(dir) || filepath.Clean(dir) != dir {
					t.Errorf("accepted the directory %q", dir)
				}
			}
		}
	})
}
