// Package guest runs a static program as root on a Debian kernel in a QEMU virtual machine.
//
// It provides kernel features that the host may lack: WireGuard, SCTP and loadable modules. The input is a program with
// its arguments, environment and data files. The output is its streamed console output and its exit code. The CPU is
// emulated, so no hardware virtualization is needed, but timings are meaningless and cryptography is 25 to 50 times
// slower. Tests in a guest should assert behavior only, and allow ten times their usual time.
//
// Invariants:
//   - The kernel package is unpacked into the cache, never installed.
//   - A Job's guest has no network and no disk. A System has both.
//   - A guest is killed when its timeout expires or the caller's context is canceled.
//
// Only amd64 hosts are supported.
package guest

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/kithnet/kith/e2e/guest/cpio"
	"github.com/kithnet/kith/e2e/guest/job"
)

// errNoResult reports that the guest stopped without an exit code, because its kernel panicked or it timed out.
var errNoResult = errors.New("guest ended without a result")

// Job describes one run of a program in a guest.
type Job struct {
	// Program is the path of a static binary on the host.
	Program string
	Args    []string
	// Env holds "KEY=value" entries that are added to the guest's minimal environment.
	Env []string
	// Files maps paths in the guest to files or directories on the host. A relative guest path is resolved against the
	// program's working directory.
	Files map[string]string
	// Timeout is how long the guest may run. Zero means ten minutes.
	Timeout time.Duration
	// MemoryMiB is the guest's memory size. Zero means 1024.
	MemoryMiB int
	// Verbose includes kernel messages in the output.
	Verbose bool
	// CountInstructions gives the guest one CPU, and a clock that advances by a nanosecond per instruction. CPU times
	// are then counts of instructions, which do not depend on the host's load.
	CountInstructions bool
}

// AddTool makes a dynamically linked program of the host available in the guest's PATH.
func (j *Job) AddTool(ctx context.Context, name string) error {
	path, err := exec.LookPath(name)
	if err != nil {
		return err
	}
	libraries, err := exec.CommandContext(ctx, "ldd", path).Output()
	if err != nil {
		return fmt.Errorf("list the libraries of %s: %w", path, err)
	}
	j.Files["/bin/"+filepath.Base(path)] = path
	for word := range strings.FieldsSeq(string(libraries)) {
		if filepath.IsAbs(word) {
			j.Files[word] = word
		}
	}
	return nil
}

// Run boots the kernel, runs the program and returns its exit code. Everything the guest prints goes to out.
func Run(ctx context.Context, kernel Kernel, j Job, out io.Writer) (int, error) {
	if kernel.architecture == ARM64 {
		return 0, errNeedsAMD64
	}
	work, err := os.MkdirTemp("", "kith-guest-")
	if err != nil {
		return 0, fmt.Errorf("guest: %w", err)
	}
	defer os.RemoveAll(work)
	if err := makeInitramfs(ctx, kernel, j, work); err != nil {
		return 0, fmt.Errorf("guest: %w", err)
	}
	if j.Timeout == 0 {
		j.Timeout = 10 * time.Minute
	}
	ctx, cancel := context.WithTimeout(ctx, j.Timeout)
	defer cancel()
	err = bootQEMU(ctx, kernel, j, vmRun{dir: work, out: out})
	code, resultErr := readExitCode(work)
	switch {
	case resultErr == nil:
		return code, nil
	case ctx.Err() != nil:
		return 0, fmt.Errorf("%w: %w after %v", errNoResult, context.Cause(ctx), j.Timeout)
	case err != nil:
		return 0, fmt.Errorf("%w: %w", errNoResult, err)
	}
	return 0, fmt.Errorf("%w: %w", errNoResult, resultErr)
}

// vmRun holds the temporary directory and the console writer of one QEMU run.
type vmRun struct {
	dir string
	out io.Writer
}

func (r vmRun) initramfsPath() string { return filepath.Join(r.dir, "initramfs") }

func bootQEMU(ctx context.Context, kernel Kernel, j Job, m vmRun) error {
	memory := j.MemoryMiB
	if memory == 0 {
		memory = 1024
	}
	level := "quiet loglevel=3"
	if j.Verbose {
		level = "loglevel=7"
	}
	// One host thread runs both virtual CPUs in turn. With a thread per CPU, QEMU 7.2 can keep a translation of code that
	// the other CPU is patching, including the patch's temporary breakpoint. The kernel then hangs or panics on that
	// breakpoint. Linux patches itself for ordinary events, such as the first TCP connection.
	processors := []string{"-cpu", "qemu64", "-smp", "2"}
	if j.CountInstructions {
		// AVX2 gives WireGuard's cipher its usual code. With ERMS, a copy would count as one instruction per byte.
		processors = []string{"-cpu", "max,-erms,-la57", "-smp", "1", "-icount", "shift=0,sleep=off"}
	}
	cmd := exec.CommandContext(ctx, "qemu-system-x86_64", append(processors,
		"-accel", "tcg,thread=single", "-M", "q35", "-m", strconv.Itoa(memory),
		"-nodefaults", "-no-user-config", "-display", "none", "-no-reboot",
		"-kernel", kernel.imagePath(), "-initrd", m.initramfsPath(),
		"-append", "rdinit=/init console=ttyS0 panic=-1 oops=panic mitigations=off audit=0 nokaslr tsc=nowatchdog clocksource=tsc "+
			"no_timer_check rcupdate.rcu_expedited=1 random.trust_cpu=on cryptomgr.notests "+level,
		"-chardev", "stdio,id=console,signal=off", "-device", "isa-serial,chardev=console",
		"-chardev", "file,id=result,path="+filepath.Join(m.dir, "result"), "-device", "isa-serial,chardev=result",
	)...)
	var stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = m.out, &stderr
	// Give QEMU a parent-death signal, because a test binary that panics does not stop its children. The kernel sends
	// that signal when the thread that started QEMU exits, so the goroutine must stay locked to its thread.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("qemu: %w\n%s", err, bytes.TrimSpace(stderr.Bytes()))
	}
	return nil
}

func readExitCode(dir string) (int, error) {
	data, err := os.ReadFile(filepath.Join(dir, "result"))
	if err != nil {
		return 0, err
	}
	code, err := strconv.Atoi(strings.TrimSpace(string(data)))
	if err != nil {
		return 0, fmt.Errorf("no exit code from the guest: kernel panic? (%q)", data)
	}
	return code, nil
}

// makeInitramfs concatenates the cached module archive and the job's archive.
func makeInitramfs(ctx context.Context, kernel Kernel, j Job, work string) error {
	modules, err := os.ReadFile(kernel.moduleArchivePath())
	if err != nil {
		return err
	}
	file, err := os.Create(vmRun{dir: work}.initramfsPath())
	if err != nil {
		return err
	}
	defer file.Close()
	if _, err := file.Write(modules); err != nil {
		return err
	}
	if err := writeJob(ctx, file, kernel, j); err != nil {
		return err
	}
	return file.Close()
}

func writeJob(ctx context.Context, to *os.File, kernel Kernel, j Job) error {
	initPath, err := kernel.buildInit(ctx, filepath.Dir(to.Name()))
	if err != nil {
		return err
	}
	program := filepath.Join(job.Dir, filepath.Base(j.Program))
	spec, err := json.Marshal(job.Spec{Program: program, Args: j.Args, Env: j.Env})
	if err != nil {
		return err
	}
	w := cpio.NewWriter(to)
	w.Dir("dev")
	w.File(job.SpecFile, 0o644, spec)
	if err := addTree(w, "/init", initPath); err != nil {
		return err
	}
	if err := addTree(w, program, j.Program); err != nil {
		return err
	}
	for at, source := range j.Files {
		if !filepath.IsAbs(at) {
			at = filepath.Join(job.Dir, at)
		}
		if err := addTree(w, at, source); err != nil {
			return err
		}
	}
	return w.Close()
}

// addTree adds a file, or a directory recursively, to the archive. It follows symbolic links.
func addTree(w *cpio.Writer, at, source string) error {
	return filepath.WalkDir(source, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(source, path)
		if err != nil {
			return err
		}
		to := filepath.Join(at, rel)
		if entry.IsDir() {
			w.Dir(to)
			return nil
		}
		info, err := os.Stat(path)
		if err != nil {
			return err
		}
		data, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		w.File(to, uint32(info.Mode().Perm()), data)
		return nil
	})
}
