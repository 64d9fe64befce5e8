package artifacts

import (
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/released"
)

// TestChecksumMismatchFallsBackToBuild checks that a program is downloaded if it matches its pinned checksum, and built
// from source otherwise.
func TestChecksumMismatchFallsBackToBuild(t *testing.T) {
	const content, program = "released", "runc-clamp"
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(content)) }))
	defer server.Close()
	for pinned, wantReleased := range map[string]bool{content: true, "another": false} {
		var progress strings.Builder
		b := &Builder{Cache: t.TempDir(), Module: "..", Progress: &progress, start: time.Now()}
		sum := sha256.Sum256([]byte(pinned))
		b.released = released.New(filepath.Join(b.Cache, "released"), []released.File{
			{URL: server.URL, Sums: map[string]string{runtime.GOARCH: hex.EncodeToString(sum[:])}, Programs: []string{program}},
		}, b.Logf)
		path, err := b.Program(t.Context(), program)
		if err != nil {
			t.Fatal(err)
		}
		got, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if (string(got) == content) != wantReleased || strings.Contains(progress.String(), "built from source") == wantReleased {
			t.Errorf("pinned %q: got %.20q and the progress output:\n%s", pinned, got, &progress)
		}
	}
}

// TestKubernetesIsNotBuiltWhenDownloadable checks that nothing is built when the upstream release has a binary for each
// Kubernetes command.
func TestKubernetesIsNotBuiltWhenDownloadable(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = w.Write([]byte(r.URL.Path)) }))
	defer server.Close()
	var progress strings.Builder
	b := &Builder{Cache: t.TempDir(), Module: "..", Progress: &progress, start: time.Now()}
	var files []released.File
	for _, name := range kubernetesCommands() {
		sum := sha256.Sum256([]byte("/" + name))
		files = append(files, released.File{URL: server.URL + "/" + name, Sums: map[string]string{runtime.GOARCH: hex.EncodeToString(sum[:])}, Programs: []string{name}})
	}
	b.released = released.New(filepath.Join(b.Cache, "released"), files, b.Logf)
	for _, name := range kubernetesCommands() {
		path, err := b.Program(t.Context(), name)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := os.ReadFile(path); err != nil || string(got) != "/"+name {
			t.Errorf("%s is %q, %v", name, got, err)
		}
	}
	if strings.Contains(progress.String(), "building") {
		t.Errorf("got a build, want only downloads:\n%s", &progress)
	}
}

func TestDemoProgramsHavePinnedChecksums(t *testing.T) {
	programs := []string{}
	for _, f := range upstreamReleases() {
		programs = append(programs, f.Programs...)
		for _, arch := range []string{"amd64", "arm64"} {
			if !regexp.MustCompile(`^([0-9a-f]{64}|[0-9a-f]{128})$`).MatchString(f.Sums[arch]) {
				t.Errorf("%s for %s: no checksum: %q", f.URL, arch, f.Sums[arch])
			}
		}
	}
	bin, _, _ := Demo.contents()
	for _, name := range bin {
		if name != "node" && name != "runc-clamp" && !slices.Contains(programs, name) {
			t.Errorf("the demo's %s is not downloaded", name)
		}
	}
}

// TestGoModMatchesPinnedVersions checks that programs built from source have the same version as their downloaded
// releases.
func TestGoModMatchesPinnedVersions(t *testing.T) {
	content, err := os.ReadFile("../upstream/go.mod")
	if err != nil {
		t.Fatal(err)
	}
	for module, version := range map[string]string{
		"k8s.io/kubernetes": KubernetesVersion, "go.etcd.io/etcd/server/v3": etcdVersion, "github.com/coredns/coredns": corednsVersion,
	} {
		if !strings.Contains(string(content), module+" "+version+"\n") {
			t.Errorf("e2e/upstream/go.mod does not have %s %s, which versions.go specifies", module, version)
		}
	}
}
