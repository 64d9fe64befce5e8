package kind

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/debian"
)

// basePackages returns the packages that a node needs, and a few tools for inspecting its network.
func basePackages() []string {
	return []string{
		"systemd", "dbus", "libseccomp2", "iptables", "nftables", "iproute2", "kmod", "procps", "conntrack", "curl", "iputils-ping",
	}
}

// trimScript prepares a fresh Debian tree. It disables every unit, because some would configure the host's kernel from
// a privileged container. It empties the machine ID, so that systemd generates one for each node.
const trimScript = `set -e
cd "$1"
rm -rf etc/systemd/system/*.wants lib/systemd/system/*.wants
: >etc/machine-id
rm -f var/lib/dbus/machine-id
mkdir -p etc/kubernetes/manifests opt/cni/bin
rm -rf var/cache/apt/archives/*.deb var/lib/apt/lists/* usr/share/doc usr/share/man usr/share/locale`

// baseRootfs returns a directory with a Debian system. It is built once per Debian release.
func baseRootfs(ctx context.Context, b *artifacts.Builder) (string, error) {
	release, err := debian.Codename()
	if err != nil {
		return "", err
	}
	key := sha256.Sum256([]byte(strings.Join(append(basePackages(), release, trimScript), " ")))
	dir := filepath.Join(b.Cache, "kind", "rootfs-"+release+"-"+hex.EncodeToString(key[:4]))
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	b.Logf("installing Debian %s for the node image (a minute or two)", release)
	work := dir + ".new"
	if err := os.RemoveAll(work); err != nil {
		return "", err
	}
	if err := debian.Bootstrap(ctx, work, release, basePackages()...); err != nil {
		return "", err
	}
	if _, err := runCommand(exec.CommandContext(ctx, "sh", "-c", trimScript, "sh", work)); err != nil {
		return "", err
	}
	return dir, os.Rename(work, dir)
}
