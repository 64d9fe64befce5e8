package guest

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/debian"
)

// earlyScript, if the caller provides it, runs before systemd.
const earlyScript = "etc/before-systemd.sh"

// machineFiles returns the files that turn unpacked Debian packages into a bootable Machine, by path.
func machineFiles() map[string]string {
	return map[string]string{
		"init":       "#!/bin/sh\n[ ! -e /" + earlyScript + " ] || . /" + earlyScript + "\nexec /lib/systemd/systemd\n",
		"etc/passwd": "root:x:0:0::/root:/bin/sh\n",
		"etc/group":  "root:x:0:\n",
		// An empty file makes systemd generate an ID without running its first-boot setup.
		"etc/machine-id": "",
		// Most distributions filter by reverse path and Docker enables forwarding. New network namespaces inherit both.
		"etc/sysctl.d/50-distribution.conf": "net.ipv4.conf.all.rp_filter = 2\nnet.ipv4.conf.default.rp_filter = 2\nnet.ipv4.ip_forward = 1\n",
		"etc/systemd/system/kith-guest.service": `[Service]
ExecStart=/bin/sh /etc/kith-guest.sh
Environment=HOME=/root
StandardInput=tty
TTYPath=/dev/ttyS1
`,
		"etc/kith-guest.sh": `stty raw -echo
echo "` + exitMarker + `0"
while read -r command; do
	sh -c "$command" </dev/null
	echo "` + exitMarker + `$?"
done
`,
	}
}

// linkScript creates the symbolic links and directories that the packages' installation scripts would.
const linkScript = `cd "$1" && mkdir -p dev proc sys run root && mkdir -p -m 1777 tmp var/tmp && rm -rf var/run && ln -s /run var/run &&
for tool in iptables iptables-save iptables-restore ip6tables ip6tables-save ip6tables-restore; do ln -s xtables-nft-multi usr/sbin/$tool; done &&
ln -s mawk usr/bin/awk && ln -s nc.openbsd bin/nc`

// PrepareMachine writes the disk and the initramfs of a Machine to dir. It first adds Debian to the directory dir/tree,
// which holds the caller's files and becomes the root file system. dir must be on the cache's file system.
func PrepareMachine(ctx context.Context, b *artifacts.Builder, kernel Kernel, dir string) error {
	system, err := unpackSystem(ctx, b, kernel)
	if err != nil {
		return fmt.Errorf("unpack Debian for the guest: %w", err)
	}
	tree := filepath.Join(dir, "tree")
	defer os.RemoveAll(tree)
	for _, args := range [][]string{
		{"cp", "-al", system + "/.", tree},
		{"cp", "-al", kernel.moduleTree(), filepath.Join(tree, "lib")},
		{"sh", "-c", linkScript, "sh", tree},
	} {
		if err := runCommand(ctx, args[0], args[1:]...); err != nil {
			return err
		}
	}
	for name, text := range machineFiles() {
		path, mode := filepath.Join(tree, name), os.FileMode(0o644)
		if name == "init" {
			mode = 0o755
		}
		// Remove a packaged file first, because it is a hard link into the cache.
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.RemoveAll(path), os.WriteFile(path, []byte(text), mode)); err != nil {
			return err
		}
	}
	return errors.Join(makeDisk(ctx, tree, System{Dir: dir}.diskPath()),
		writeDiskLoader(ctx, kernel, filepath.Join(system, "bin", "busybox"), filepath.Join(dir, "initramfs")))
}

// unpackSystem returns a cached directory with systemd and the programs that a test cluster needs.
func unpackSystem(ctx context.Context, b *artifacts.Builder, kernel Kernel) (string, error) {
	release, err := debian.Codename()
	if err != nil {
		return "", err
	}
	packages := append(artifacts.NodePackages(), "systemd", "udev", "base-files", "bash", "coreutils", "findutils", "grep", "ipset", "mawk", "netbase", "sed", "tar")
	return kernel.UnpackDebian(ctx, b, release, packages...)
}

// UnpackDebian returns a cached root file system for k's architecture, which has packages of a Debian release and their
// dependencies.
func (k Kernel) UnpackDebian(ctx context.Context, b *artifacts.Builder, release string, packages ...string) (string, error) {
	sum := sha256.Sum256(fmt.Append(nil, packages))
	dir := filepath.Join(b.Cache, "guest", fmt.Sprintf("%s-%s-%x", release, k.architecture, sum[:4]))
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	b.Logf("unpacking Debian %s for the guest", release)
	work, err := os.MkdirTemp(filepath.Dir(dir), ".new-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(work)
	suite := debian.Suite{Release: release, Architecture: k.architecture}
	if err := suite.UnpackAll(ctx, work, packages...); err != nil {
		return "", err
	}
	if err := os.Rename(work, dir); err != nil && !os.IsExist(err) {
		return "", err
	}
	return dir, nil
}
