package guest

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
)

// errStopped reports that a Machine stopped while a command was running.
var errStopped = errors.New("the guest stopped")

// exitMarker precedes the exit code that the guest prints after each command, and once when it has booted.
const exitMarker = "kith-guest-exit "

// Machine is a running guest that resembles a developer's machine: Debian with systemd, udev, cgroup v2 and loadable
// modules. It has no network interface, and runs one shell command at a time.
//
// Its clock advances by one nanosecond per instruction, and in real time while it is idle. Programs therefore see one
// CPU of constant speed however slow the emulation or busy the host, and their timeouts need no scaling.
type Machine struct {
	dir    string
	qemu   *exec.Cmd
	input  io.Writer
	output *bufio.Reader
	exited chan struct{}
}

// Boot starts a Machine from the disk that PrepareMachine wrote to dir, and waits until it accepts commands. Canceling
// ctx kills it. The kernel's messages go to console.log in dir, and shell.sock there offers a root shell.
func Boot(ctx context.Context, kernel Kernel, dir string) (*Machine, error) {
	in := func(name string) string { return filepath.Join(dir, name) }
	m := &Machine{dir: dir, exited: make(chan struct{})}
	args := append(kernel.emulator("file,path="+in("console.log"), "stdio", socketPort(in("shell.sock"))),
		"-accel", "tcg,tb-size=1536", "-icount", "shift=0", "-m", "4096", "-no-reboot",
		"-initrd", in("initramfs"), "-drive", "file="+in("disk")+",format=raw,if=virtio,cache=unsafe",
		"-append", systemKernelArguments+" systemd.unit=kith-guest.service systemd.debug_shell=ttyS2")
	m.qemu = exec.CommandContext(ctx, args[0], args[1:]...)
	var err error
	if m.input, err = m.qemu.StdinPipe(); err != nil {
		return nil, err
	}
	output, err := m.qemu.StdoutPipe()
	if err != nil {
		return nil, err
	}
	m.output, m.qemu.Stderr = bufio.NewReader(output), m.qemu.Stdout
	if err := m.startQEMU(); err != nil {
		return nil, fmt.Errorf("start QEMU: %w", err)
	}
	var printed strings.Builder
	if _, err := m.awaitExitCode(&printed); err != nil {
		m.Stop()
		return nil, fmt.Errorf("boot (see %s): %w\n%s", in("console.log"), err, printed.String())
	}
	return m, nil
}

// startQEMU starts QEMU from a thread that lives as long as QEMU does, because the kernel sends the parent-death signal
// when that thread exits.
func (m *Machine) startQEMU() error {
	m.qemu.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setsid: true}
	started := make(chan error)
	go func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		defer close(m.exited)
		err := m.qemu.Start()
		started <- err
		if err == nil {
			// Unlike Cmd.Wait, this leaves the pipes open, so that QEMU's last message can be read.
			m.qemu.Process.Wait()
		}
	}()
	return <-started
}

// PID returns the process ID of QEMU, which leads its own session.
func (m *Machine) PID() int { return m.qemu.Process.Pid }

// Run runs a one-line shell command as root, and streams its output to out. A non-zero exit code is an error.
func (m *Machine) Run(command string, out io.Writer) error {
	if strings.Contains(command, "\n") {
		return fmt.Errorf("command %q has more than one line", command)
	}
	if _, err := fmt.Fprintln(m.input, command); err != nil {
		return fmt.Errorf("%s: %w: %w", command, errStopped, err)
	}
	code, err := m.awaitExitCode(out)
	if err != nil {
		return fmt.Errorf("%s: %w", command, err)
	}
	if code != 0 {
		return fmt.Errorf("%s: exit code %d", command, code)
	}
	return nil
}

func (m *Machine) awaitExitCode(out io.Writer) (int, error) {
	for {
		line, readErr := m.output.ReadString('\n')
		text, code, found := strings.Cut(line, exitMarker)
		if _, err := io.WriteString(out, text); err != nil {
			return 0, err
		}
		if readErr != nil {
			return 0, errStopped
		}
		if found {
			return strconv.Atoi(strings.TrimSpace(code))
		}
	}
}

// CopyOut copies a directory from the guest into the host directory to. If the guest has stopped, its last writes are
// missing.
func (m *Machine) CopyOut(ctx context.Context, from, to string) error {
	if err := m.Run("sync", io.Discard); err != nil && !errors.Is(err, errStopped) {
		return err
	}
	if err := os.MkdirAll(to, 0o755); err != nil {
		return err
	}
	return System{Dir: m.dir}.CopyOut(ctx, from, to)
}

// Stop kills the guest and waits until QEMU has exited.
func (m *Machine) Stop() {
	m.qemu.Process.Kill()
	<-m.exited
}
