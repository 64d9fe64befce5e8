package guest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/kithnet/kith/e2e/guest/cpio"
	"github.com/kithnet/kith/e2e/image"
)

// System describes a QEMU guest with a root disk and one network interface. Unlike a Job, which runs from an initramfs,
// a System can run containers, because pivot_root does not work on an initramfs.
type System struct {
	Dir      string   // Dir receives the disk image and the initramfs. It must be on the same file system as Dirs.
	Script   string   // run by sh as PID 1, after /proc, /sys, /dev, /run and the cgroups are mounted
	Programs []string // host programs, copied to /usr/sbin with their shared libraries
	Dirs     []string // host directories, copied to the same paths
	Tap      string   // the host's tap device for eth0
}

// initPrelude runs before System.Script. It loads a few modules; the kernel loads all others on demand.
const initPrelude = `#!/usr/sbin/dash -e
export PATH=/usr/sbin:/bin
/bin/busybox --install -s /bin
mkdir -p /proc /sys /run /tmp /var /sbin
ln -s /usr/sbin/modprobe /sbin; ln -s /run /var
mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev; mount -t tmpfs run /run
mount -t cgroup2 cgroup2 /sys/fs/cgroup
tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
echo root:x:0:0::/:/bin/sh >/etc/passwd; echo root:x:0: >/etc/group
modprobe -a virtio_net overlay nf_conntrack
while sleep 10; do sync; done &
`

// systemKernelArguments turn off the hardening and the self-tests that are slow under emulation.
const systemKernelArguments = "console=ttyS0 quiet panic=-1 mitigations=off audit=0 apparmor=0 nokaslr norandmaps init_on_alloc=0 " +
	"tsc=nowatchdog no_timer_check cryptomgr.notests"

func (s System) diskPath() string { return filepath.Join(s.Dir, "disk") }

// Prepare writes the disk and returns the command line that boots it. The console is the command's standard output.
func (s System) Prepare(ctx context.Context, kernel Kernel) ([]string, error) {
	if kernel.architecture == ARM64 {
		return nil, errNeedsAMD64
	}
	initramfs := filepath.Join(s.Dir, "initramfs")
	if err := s.writeDisk(ctx, kernel); err != nil {
		return nil, fmt.Errorf("write the guest's disk: %w", err)
	}
	if err := writeDiskLoader(ctx, kernel, "/bin/busybox", initramfs); err != nil {
		return nil, fmt.Errorf("write the guest's initramfs: %w", err)
	}
	return append(s.qemuCommand(kernel, "stdio"), "-no-reboot", "-append", systemKernelArguments), nil
}

func (s System) qemuCommand(kernel Kernel, serialPorts ...string) []string {
	// Use one CPU. With two, one emulated CPU sometimes executes kernel code while the other is patching it, and the
	// guest panics.
	return append(kernel.emulator(serialPorts...), "-accel", "tcg,tb-size=1024", "-m", "3072",
		"-initrd", filepath.Join(s.Dir, "initramfs"), "-drive", "file="+s.diskPath()+",format=raw,if=virtio,cache=unsafe",
		"-netdev", "tap,id=lan,script=no,downscript=no,ifname="+s.Tap, "-device", "virtio-net-pci,netdev=lan,romfile=",
	)
}

// CopyOut copies a directory from the guest's disk to the host. Writes of the last ten seconds may be missing, because
// the guest syncs at that interval.
func (s System) CopyOut(ctx context.Context, from, to string) error {
	return runCommand(ctx, "debugfs", "-c", "-R", fmt.Sprintf("rdump %q %q", from, to), s.diskPath())
}

func (s System) writeDisk(ctx context.Context, kernel Kernel) error {
	tree := filepath.Join(s.Dir, "tree")
	defer os.RemoveAll(tree)
	files, err := s.filesToInstall(ctx)
	if err != nil {
		return err
	}
	for to, from := range files {
		if err := runCommand(ctx, "install", "-D", from, filepath.Join(tree, to)); err != nil {
			return err
		}
	}
	err = errors.Join(s.linkDirs(ctx, tree), runCommand(ctx, "cp", "-al", kernel.moduleTree(), filepath.Join(tree, "lib")),
		os.Mkdir(filepath.Join(tree, "dev"), 0o755), os.WriteFile(filepath.Join(tree, "init"), []byte(initPrelude+s.Script), 0o755))
	if err != nil {
		return err
	}
	return makeDisk(ctx, tree, s.diskPath())
}

func (s System) linkDirs(ctx context.Context, tree string) error {
	for _, dir := range s.Dirs {
		to := filepath.Join(tree, dir)
		if err := errors.Join(os.MkdirAll(filepath.Dir(to), 0o755), runCommand(ctx, "cp", "-al", dir, to)); err != nil {
			return err
		}
	}
	return nil
}

// makeDisk writes a disk image whose file system has the contents of tree.
func makeDisk(ctx context.Context, tree, path string) error {
	return runCommand(ctx, "mke2fs", "-q", "-t", "ext4", "-O", "^has_journal", "-d", tree, path, "6G")
}

// filesToInstall maps paths in the guest to their source files on the host.
func (s System) filesToInstall(ctx context.Context) (map[string]string, error) {
	files := map[string]string{"/bin/busybox": "/bin/busybox", "/etc/protocols": "/etc/protocols"}
	for _, name := range append([]string{"dash", "modprobe", "mount", "umount", "ip"}, s.Programs...) {
		path, err := exec.LookPath(name)
		if err != nil {
			return nil, err
		}
		closure, err := image.WithSharedLibraries(ctx, path)
		if err != nil {
			return nil, err
		}
		files["/usr/sbin/"+filepath.Base(path)] = path
		for _, library := range closure[1:] {
			files[library.Path] = library.Source
		}
	}
	return files, nil
}

// writeDiskLoader writes an initramfs that mounts the disk and switches to it, using the given static busybox.
func writeDiskLoader(ctx context.Context, kernel Kernel, busybox, path string) error {
	releases, err := filepath.Glob(filepath.Join(kernel.moduleTree(), "*"))
	if err != nil || len(releases) != 1 {
		return fmt.Errorf("%s has %d kernel releases, want one", kernel.moduleTree(), len(releases))
	}
	set, err := openModules(releases[0])
	if err != nil {
		return err
	}
	modules, err := set.resolve(ctx, []string{"virtio_pci", "virtio_blk", "ext4"})
	if err != nil {
		return err
	}
	var archive bytes.Buffer
	w := cpio.NewWriter(&archive)
	w.Dir("dev")
	w.Dir("new")
	script := "#!/busybox sh\n"
	for _, m := range modules {
		w.File("/"+m.name+".ko", 0o644, m.data)
		script += "/busybox insmod /" + m.name + ".ko\n"
	}
	script += "/busybox mount -t devtmpfs dev /dev\n/busybox mount -t ext4 -o noinit_itable /dev/vda /new\nexec /busybox switch_root /new /init\n"
	w.File("/init", 0o755, []byte(script))
	if err := errors.Join(addTree(w, "/busybox", busybox), w.Close()); err != nil {
		return err
	}
	return os.WriteFile(path, archive.Bytes(), 0o644)
}

func runCommand(ctx context.Context, name string, args ...string) error {
	if out, err := exec.CommandContext(ctx, name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", name, err, bytes.TrimSpace(out))
	}
	return nil
}
