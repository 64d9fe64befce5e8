package neighbor

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/debian"
)

// cloneScript copies the unpacked packages to the directory $1, and adds what Debian's base system and the maintainer
// scripts would. Only /etc and /var are written in place, so the other files are hard links.
const cloneScript = `
cp -al . "$1"
rm -rf "$1/etc" "$1/var"
cp -a etc var "$1"
cd "$1"
for dir in bin sbin lib lib64; do test -e $dir || ln -s usr/$dir $dir; done
rm -rf var/run
ln -s ../run var/run
mkdir busybox
chroot . /bin/busybox --install -s /busybox
for name in iptables ip6tables; do
	for suffix in "" -save -restore; do ln -s xtables-nft-multi usr/sbin/$name$suffix; done
done
for account in root:0 messagebus:101 systemd-network:102 polkitd:103 docker:104; do
	echo "${account%:*}:x:${account#*:}:${account#*:}::/:/bin/sh" >>etc/passwd
	echo "${account%:*}:x:${account#*:}:" >>etc/group
done
tr -d - </proc/sys/kernel/random/uuid >etc/machine-id
touch etc/resolv.conf
# D-Bus must not start further services on demand.
rm -rf usr/share/dbus-1/system-services
`

// unpack returns a cached directory with the packages, their dependencies and a shell.
func unpack(ctx context.Context, b *artifacts.Builder, release Release, packages []string) (string, error) {
	packages = append([]string{"busybox-static", "dash", "dbus", "iproute2", "iptables", "netbase"}, packages...)
	cache := filepath.Join(b.Cache, "neighbors")
	if err := os.MkdirAll(cache, 0o755); err != nil {
		return "", err
	}
	tree := filepath.Join(cache, fmt.Sprintf("%s-%.6x", release, sha256.Sum256(fmt.Append(nil, packages))))
	lock, err := os.Create(tree + ".lock")
	if err != nil {
		return "", err
	}
	defer lock.Close()
	if err := unix.Flock(int(lock.Fd()), unix.LOCK_EX); err != nil {
		return "", fmt.Errorf("lock %s: %w", lock.Name(), err)
	}
	if _, err := os.Stat(tree); err == nil {
		return tree, nil
	}
	b.Logf("downloading %s of Debian %s", packages, release)
	partial := tree + ".new"
	if err := errors.Join(os.RemoveAll(partial), debian.UnpackRelease(ctx, partial, string(release), packages...)); err != nil {
		return "", err
	}
	return tree, os.Rename(partial, tree)
}

// cloneTree makes a root file system at root from the result of unpack.
func cloneTree(ctx context.Context, tree, root string) error {
	cmd := exec.CommandContext(ctx, "sh", "-ec", cloneScript, "-", root)
	cmd.Dir = tree
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("create %s: %w: %s", root, err, out)
	}
	return nil
}
