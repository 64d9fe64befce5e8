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

// basePackages returns the packages of kind's base image, without those that only other storage drivers and rootless
// mode need.
func basePackages() []string {
	return []string{
		"systemd", "systemd-sysv", "dbus", "conntrack", "iptables", "nftables", "iproute2", "ethtool", "util-linux", "mount",
		"kmod", "libseccomp2", "e2fsprogs", "bash", "ca-certificates", "curl", "jq", "procps", "socat", "hostname", "iputils-ping",
	}
}

// trimScript prepares a fresh Debian tree in the same way as kind's base image. It copies kind's files and restores
// their permissions, which the Go module cache does not keep, and disables all services that a node does not need.
const trimScript = `set -e
umask 022
cd "$1"
cp -r --no-preserve=mode,ownership "$2/etc" "$2/kind" "$2/usr" .
chmod 755 usr/local/bin/* kind/bin/*
mkdir -p kind/manifests kind/images etc/kubernetes/manifests opt/cni/bin
rm -rf lib/systemd/system/multi-user.target.wants/* etc/systemd/system/*.wants/* lib/systemd/system/local-fs.target.wants/* \
  lib/systemd/system/sockets.target.wants/*udev* lib/systemd/system/sockets.target.wants/*initctl* \
  lib/systemd/system/basic.target.wants/* lib/systemd/system/sysinit.target.wants/systemd-tmpfiles-setup.service
echo ReadKMsg=no >> etc/systemd/journald.conf
ln -sfn /usr/lib/systemd/systemd usr/sbin/init
rm -rf var/cache/apt/archives/*.deb var/lib/apt/lists/* usr/share/doc usr/share/man usr/share/locale
chroot . systemctl enable kubelet.service containerd.service undo-mount-hacks.service
chroot . systemctl mask systemd-binfmt.service`

// baseRootfs returns a directory with a Debian system and kind's node files. It is built once per Debian release and
// kind version.
func baseRootfs(ctx context.Context, b *artifacts.Builder, d dockerDaemon) (string, error) {
	release, err := debian.Codename()
	if err != nil {
		return "", err
	}
	module, err := artifacts.ModuleDir(ctx, "sigs.k8s.io/kind@"+artifacts.KindVersion)
	if err != nil {
		return "", err
	}
	key := sha256.Sum256([]byte(strings.Join(append(basePackages(), release, artifacts.KindVersion, trimScript), " ")))
	dir := filepath.Join(b.Cache, "kind", "rootfs-"+release+"-"+hex.EncodeToString(key[:4]))
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	b.Say("installing Debian %s for the node image (a minute or two)", release)
	work := dir + ".new"
	if err := os.RemoveAll(work); err != nil {
		return "", err
	}
	debootstrap := d.engine().command(ctx, d.engine().lookPath("debootstrap"), "--variant=minbase", "--include="+strings.Join(basePackages(), ","), release, work)
	debootstrap.Env = append(debootstrap.Env, "DEBOOTSTRAP_DIR="+filepath.Join(d.Tools, "usr", "share", "debootstrap"))
	if _, err := runCommand(debootstrap); err != nil {
		return "", err
	}
	files := filepath.Join(module, "images", "base", "files")
	if _, err := runCommand(exec.CommandContext(ctx, "sh", "-c", trimScript, "sh", work, files)); err != nil {
		return "", err
	}
	return dir, os.Rename(work, dir)
}
