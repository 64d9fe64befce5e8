package released

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/internal/testport"
)

func makeTarball(t *testing.T, files map[string]string) []byte {
	t.Helper()
	var b bytes.Buffer
	zipped := gzip.NewWriter(&b)
	archive := tar.NewWriter(zipped)
	for name, content := range files {
		if err := archive.WriteHeader(&tar.Header{Name: name, Typeflag: tar.TypeReg, Mode: 0o644, Size: int64(len(content))}); err != nil {
			t.Fatal(err)
		}
		if _, err := archive.Write([]byte(content)); err != nil {
			t.Fatal(err)
		}
	}
	if err := archive.Close(); err != nil {
		t.Fatal(err)
	}
	if err := zipped.Close(); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func checksums(content []byte) map[string]string {
	h := sha256.Sum256(content)
	return map[string]string{runtime.GOARCH: hex.EncodeToString(h[:])}
}

// newTestSource returns a Source that downloads from a test HTTP server, the server's request counter, and the Source's
// log.
func newTestSource(t *testing.T, served map[string][]byte, files ...File) (s *Source, requests *int, logged *strings.Builder) {
	t.Helper()
	requests, logged = new(int), new(strings.Builder)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		*requests++
		content, ok := served[r.URL.Path]
		if !ok {
			http.NotFound(w, r)
			return
		}
		if strings.HasPrefix(r.URL.Path, "/cut") {
			w.Header().Set("Content-Length", fmt.Sprint(len(content)+1))
		}
		_, _ = w.Write(content)
	}))
	t.Cleanup(server.Close)
	for i := range files {
		files[i].URL = server.URL + files[i].URL
	}
	return New(t.TempDir(), files, func(format string, args ...any) { fmt.Fprintf(logged, format+"\n", args...) }), requests, logged
}

func TestProgramsAreDownloadedOnce(t *testing.T) {
	archive, program := makeTarball(t, map[string]string{"v1/bin/server": "SERVER", "v1/server.txt": "no", "v1/bin/client": "CLIENT"}), []byte("TOOL")
	served := map[string][]byte{"/" + runtime.GOARCH + ".tar.gz": archive, "/tool": program}
	s, requests, logged := newTestSource(t, served,
		File{URL: "/{arch}.tar.gz", Sums: checksums(archive), Programs: []string{"server", "client"}},
		File{URL: "/tool", Sums: checksums(program), Programs: []string{"tool"}})
	for range 2 {
		for name, want := range map[string]string{"server": "SERVER", "client": "CLIENT", "tool": "TOOL"} {
			path := s.Program(t.Context(), name)
			if content, err := os.ReadFile(path); err != nil || string(content) != want {
				t.Fatalf("%s: got content %q, error %v; log: %s", name, content, err, logged)
			}
			if st, err := os.Stat(path); err != nil || st.Mode()&0o111 == 0 {
				t.Errorf("%s is not executable: %v", path, err)
			}
		}
	}
	if *requests != 2 {
		t.Errorf("got %d requests, want 2", *requests)
	}
	if left, _ := filepath.Glob(filepath.Join(s.dir, "download-*")); len(left) > 0 {
		t.Errorf("got leftover files %v, want none", left)
	}
	if path := s.Program(t.Context(), "other"); path != "" {
		t.Errorf("got path %s for an unknown program, want none", path)
	}
}

// TestBadDownloadIsRejected checks that a bad download yields no program, and is requested and logged only once.
func TestBadDownloadIsRejected(t *testing.T) {
	good := makeTarball(t, map[string]string{"p": "P"})
	for name, c := range map[string]struct {
		file  File
		wants string
	}{
		"checksum":               {File{URL: "/good.tgz", Sums: checksums([]byte("other"))}, "checksum is"},
		"truncated download":     {File{URL: "/cut.tgz", Sums: checksums(good)}, "unexpected EOF"},
		"no such file":           {File{URL: "/none.tgz", Sums: checksums(good)}, "404"},
		"program not in archive": {File{URL: "/lacks.tgz", Sums: checksums(makeTarball(t, map[string]string{"q": "Q"}))}, "lacks p"},
		"not an archive":         {File{URL: "/text.tgz", Sums: checksums([]byte("text"))}, "EOF"},
	} {
		t.Run(name, func(t *testing.T) {
			c.file.Programs = []string{"p"}
			served := map[string][]byte{"/good.tgz": good, "/cut.tgz": good, "/lacks.tgz": makeTarball(t, map[string]string{"q": "Q"}), "/text.tgz": []byte("text")}
			s, requests, logged := newTestSource(t, served, c.file)
			for range 2 {
				if path := s.Program(t.Context(), "p"); path != "" {
					t.Errorf("got path %s, want none", path)
				}
			}
			if *requests != 1 || strings.Count(logged.String(), "p: built from source") != 1 || !strings.Contains(logged.String(), c.wants) {
				t.Errorf("got %d requests and log:\n%s\nwant one request and one failure containing %q", *requests, logged, c.wants)
			}
			if left, _ := os.ReadDir(s.dir); len(left) > 0 {
				t.Errorf("got leftover files %v, want none", left)
			}
		})
	}
}

func TestDialErrorDisablesFurtherDownloads(t *testing.T) {
	refused := "http://" + testport.Reserve(t).String()
	var logged strings.Builder
	s := New(t.TempDir(), []File{
		{URL: refused + "/a", Sums: checksums(nil), Programs: []string{"a"}}, {URL: refused + "/b", Sums: checksums(nil), Programs: []string{"b"}},
	}, func(format string, args ...any) { fmt.Fprintf(&logged, format+"\n", args...) })
	if a, b := s.Program(t.Context(), "a"), s.Program(t.Context(), "b"); a != "" || b != "" {
		t.Errorf("got paths %q and %q, want none", a, b)
	}
	if n := strings.Count(logged.String(), "\n"); n != 2 || !strings.Contains(logged.String(), "all is built from source") {
		t.Errorf("got log:\n%s\nwant one attempt and its failure", &logged)
	}
}
