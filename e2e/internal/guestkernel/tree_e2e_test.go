//go:build e2e

package guestkernel

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/guest"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const guestCheckout = "/kith"

// goScript replaces the go command in the guest, where compiling would take hours. Its "go build" copies programs that
// the host has built.
const goScript = `#!/bin/sh -e
if [ "$1" = -C ]; then cd "$2"; shift 2; fi
case "$1 $2" in
"list -deps") exit ;;
"build -o")
	out=$3; shift 3
	mkdir -p "$(dirname "$out")" && cp $(realpath -m "$@" | sed 's|.*/|/prebuilt/|') "$out" && exit ;;
esac
echo "the guest cannot build $*: add the program to addPrograms in e2e/internal/guestkernel" >&2
exit 1
`

// guestTree writes the files that the guest has in addition to Debian.
type guestTree struct {
	*testing.T
	builder *artifacts.Builder
	kernel  guest.Kernel
	root    string
}

func (g guestTree) write(name, text string) {
	name = filepath.Join(g.root, name)
	fixture.Must(g, os.MkdirAll(filepath.Dir(name), 0o755))
	fixture.Must(g, os.WriteFile(name, []byte(text), 0o755))
}

// runOnHost runs a command in the checkout, with the settings that make Go compile for the guest.
func (g guestTree) runOnHost(args ...string) {
	fixture.RunCommand(g.T, fixture.RepoPath(g.T), []string{"CGO_ENABLED=0", "GOARCH=" + g.kernel.Architecture()}, args...)
}

// addTests adds the packages' test binaries, and the checkout's data files, which tests read by relative paths.
func (g guestTree) addTests(packages []testPackage) {
	checkout := filepath.Join(g.root, guestCheckout)
	for _, p := range packages {
		g.builder.Logf("compiling the tests of %s", p.dir)
		g.write(filepath.Join(guestCheckout, p.dir, "kernel.pattern"), "^("+strings.Join(p.tests, "|")+")$")
		g.runOnHost("go", "test", "-c", "-vet=off", "-tags=kernel", "-ldflags=-s -w", "-o", filepath.Join(checkout, p.dir, "kernel.test"), "./"+p.dir)
	}
	g.runOnHost("sh", "-c", `git ls-files -zco --exclude-standard ':!*.go' | xargs -0 cp -P --parents -t "$0"`, checkout)
}

// addPrograms adds the programs that kernel tests build.
func (g guestTree) addPrograms() {
	const plugins = "github.com/containernetworking/plugins/plugins/"
	to := filepath.Join(g.root, "prebuilt") + "/"
	g.runOnHost("go", "build", "-ldflags=-s -w", "-o", to, "./cmd/kith-cni", "./cmd/kith-wireguard",
		plugins+"meta/portmap", plugins+"meta/bandwidth", plugins+"meta/tuning", plugins+"main/macvlan", plugins+"ipam/static")
	g.runOnHost("go", "-C", "cni/plugin/testdata/runtime", "build", "-ldflags=-s -w", "-o", to+"runtime", ".")
	g.write("usr/local/bin/go", goScript)
}

// addNft adds the nft of another Debian release as the command nft-RELEASE. The kernel stage uses the same releases.
func (g guestTree) addNft(release string) {
	dir, err := g.kernel.UnpackDebian(g.Context(), g.builder, release, "nftables")
	fixture.Must(g, err)
	g.runOnHost("cp", "-al", dir, filepath.Join(g.root, release))
	g.write("usr/local/bin/nft-"+release, "#!/bin/sh\nroot=/"+release+`
for linker in $root/usr/lib/*/ld-linux* $root/lib/*/ld-linux*; do
	libraries=${linker%/*}
	[ ! -e "$linker" ] || exec "$linker" --library-path "$libraries:$root/usr/lib/${libraries##*/}" $root/usr/sbin/nft "$@"
done
exit 127
`)
}
