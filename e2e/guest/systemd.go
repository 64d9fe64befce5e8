package guest

import (
	"bufio"
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"

	"github.com/kithnet/kith/e2e/artifacts"
)

// Systemd makes a System boot Debian with systemd. Such a guest can reboot, and has no udev.
type Systemd struct {
	Builder *artifacts.Builder
	// Files has the content of additional files, such as units, by path.
	Files map[string]string
	// Enable names the units that start at boot.
	Enable []string
}

// PrepareSystemd is like Prepare for a guest with systemd. It ignores Script and Programs.
func (s System) PrepareSystemd(ctx context.Context, kernel Kernel, d Systemd) ([]string, error) {
	tree := filepath.Join(s.Dir, "tree")
	if err := s.linkDirs(ctx, tree); err != nil {
		return nil, err
	}
	write := func(name, text string) error {
		path := filepath.Join(tree, name)
		return errors.Join(os.MkdirAll(filepath.Dir(path), 0o755), os.WriteFile(path, []byte(text), 0o644))
	}
	err := write(earlyScript, "systemctl --root=/ enable "+strings.Join(d.Enable, " ")+"\n"+
		"systemctl --root=/ mask getty.target systemd-udevd.service systemd-udevd-control.socket systemd-udevd-kernel.socket "+
		"systemd-udev-trigger.service ldconfig.service timers.target\n")
	for name, text := range d.Files {
		err = errors.Join(err, write(name, text))
	}
	if err := errors.Join(err, PrepareMachine(ctx, d.Builder, kernel, s.Dir)); err != nil {
		return nil, err
	}
	return append(s.qemuCommand(kernel, "stdio", socketPort(s.shellPath())),
		"-append", systemKernelArguments+" panic=0 systemd.wants=kith-guest.service systemd.journald.forward_to_console=1"), nil
}

func (s System) shellPath() string { return filepath.Join(s.Dir, "shell.sock") }

// Run runs a one-line shell command in a guest with systemd that has finished booting, and returns its output.
func (s System) Run(ctx context.Context, command string) (string, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "unix", s.shellPath())
	if err != nil {
		return "", err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	var out strings.Builder
	err = (&Machine{input: conn, output: bufio.NewReader(conn)}).Run(command, &out)
	return strings.TrimSpace(out.String()), err
}
