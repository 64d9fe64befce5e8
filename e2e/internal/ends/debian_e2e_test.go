//go:build e2e

package ends

import (
	"os"
	"path/filepath"

	"github.com/kithnet/kith/e2e/debian"
	"github.com/kithnet/kith/e2e/image"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const debianRelease = "bookworm"

// loadDebian unpacks Debian's packages and loads debianImage. The image only links to the packages' directory, because
// importing hundreds of megabytes into each node is slow. The result runs a check as a subtest, in a new namespace.
func loadDebian(c *fixture.Cluster, s Scenario, packages ...string) (step func(name string, check func(*run))) {
	tree, err := os.MkdirTemp(c.Builder.Cache, "ends-") // the nodes see the cache
	c.Must(err)
	c.T.Cleanup(func() { c.Must(os.RemoveAll(tree)) })
	c.Must(debian.UnpackRelease(c.T.Context(), tree, debianRelease, append(packages, "dash", "busybox-static")...))
	c.Must(os.Chmod(tree, 0o755))
	files := []image.File{{Path: "/etc/passwd", Text: "postgres:x:999:999::/tmp:/bin/sh\n"}}
	for _, dir := range []string{"/bin", "/lib", "/lib64", "/usr"} {
		files = append(files, image.File{Path: dir, Link: "/debian" + dir})
	}
	archive := filepath.Join(c.T.TempDir(), "debian.tar")
	c.Must(image.Write(archive, image.Image{Names: []string{debianImage}, User: "999:999", Files: files}))
	c.Must(c.LoadImageArchive(c.T.Context(), archive))
	return func(name string, check func(*run)) {
		c.Step(name, func(c *fixture.Cluster) {
			r := s.newRun(c)
			r.debianTree = tree
			r.createNamespace()
			check(r)
		})
	}
}
