//go:build e2e

package databases

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/debian"
	"github.com/kithnet/kith/e2e/image"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const (
	debianRelease = "bookworm"
	debianImage   = "docker.io/kithnet/e2e-databases:local"

	// configureScript puts PostgreSQL and busybox's applets into the PATH. It also compiles Python's modules, as
	// Debian's maintainer scripts would, because each start of Patroni would otherwise take seconds.
	configureScript = `mkdir -p /usr/local/bin
ln -s /usr/lib/postgresql/15/bin/* /usr/local/bin
/bin/busybox --install -s /bin
/usr/bin/python3 -m compileall -q -x /kubernetes/ /usr/lib/python3 /usr/lib/python3.11`
)

// programs are Debian's unpacked packages and an image. The image only links to the packages' directory, because
// importing hundreds of megabytes into each node is slow.
type programs struct{ tree, archive string }

func unpackPrograms(t *testing.T) programs {
	tree, err := os.MkdirTemp(fixture.NewBuilder(t).Cache, "databases-") // the nodes see the cache
	fixture.Must(t, err)
	t.Cleanup(func() { fixture.Must(t, os.RemoveAll(tree)) })
	fixture.Must(t, debian.UnpackRelease(t.Context(), tree, debianRelease, "busybox-static", "dash", "patroni",
		"python3-kubernetes", "postgresql-15", "redis-server", "redis-sentinel", "etcd-server", "etcd-client"))
	fixture.Must(t, os.Chmod(tree, 0o755))
	fixture.RunCommand(t, "", nil, "chroot", tree, "/bin/busybox", "sh", "-ec", configureScript)

	files := []image.File{{Path: "/etc/passwd", Text: "postgres:x:999:999::/tmp:/bin/sh\n"}}
	for _, dir := range []string{"/bin", "/lib", "/lib64", "/usr"} {
		files = append(files, image.File{Path: dir, Link: "/debian" + dir})
	}
	for _, name := range []string{"member.sh", "postgres.sh", "redis.sh", "etcd.sh"} {
		files = append(files, image.File{Path: "/scripts/" + name, Source: filepath.Join("testdata", name)})
	}
	files = append(files, image.File{Path: "/www/cgi-bin/write", Source: filepath.Join("testdata", "write.sh")})
	archive := filepath.Join(t.TempDir(), "databases.tar")
	fixture.Must(t, image.Write(archive, image.Image{Names: []string{debianImage}, User: "999:999", Files: files}))
	return programs{tree, archive}
}

// apply applies a manifest from testdata, and fills in what all pods have in common.
func (p programs) apply(c *fixture.Cluster, name string) {
	text, err := os.ReadFile(filepath.Join("testdata", name+".yaml"))
	c.Must(err)
	c.MustApply(strings.NewReplacer(
		"DEBIAN_IMAGE", debianImage,
		"DEBIAN_VOLUME", `{name: debian, hostPath: {path: "`+p.tree+`"}}`,
		"DEBIAN_MOUNT", "{name: debian, mountPath: /debian, readOnly: true}",
		"POD_ENV", "{name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}, {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}",
		"PROBE_TIMES", "periodSeconds: 5, timeoutSeconds: 10",
	).Replace(string(text)))
}

// startCluster starts three nodes with Kith. As with kubeadm, ordinary pods avoid the control plane's node.
func startCluster(t *testing.T, p programs) *fixture.Cluster {
	c := fixture.StartForInstaller(t, cluster.Spec{Name: "database", Nodes: 3})
	c.Poller.Interval = 2 * time.Second // most checks run a program in each member
	c.MustKubectl("taint", "node", c.NodeName(0), "node-role.kubernetes.io/control-plane:NoSchedule")
	c.Must(c.InstallKith(t.Context(), "flows: {history: true}"))
	c.Must(c.LoadImageArchive(t.Context(), p.archive))
	return c
}
