package bootrules

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"

	"github.com/kithnet/kith/cni/bootload"
	"github.com/kithnet/kith/internal/atomicfile"
)

const (
	// unitName differs from that of kith-boot.service, which belongs to the administrator who installed it.
	unitName = "kith-boot-rules.service"
	// UnitPath is the unit's file on the host.
	UnitPath = "/etc/systemd/system/" + unitName
	// UnitLink enables the unit. systemd reads both files at the next boot, so it needs no reload.
	UnitLink = "/etc/systemd/system/sysinit.target.wants/" + unitName
)

// unitFormat takes the paths of the saved rules, the conflist, the plugin, the plugin's arguments, UnitLink and UnitPath.
//
// The unit removes itself with the shell, because the plugin may have been deleted. A missing conflist or plugin
// reveals a node that was reset while its agent could not delete the rules.
// RequiresMountsFor would make an ordering cycle if one of the paths is on a network disk.
const unitFormat = `# Written by Kith, which overwrites changes. To remove this unit, set bootProtection to false.
[Unit]
Description=Kith boot protection
DefaultDependencies=no
# Debian's /etc/nftables.conf flushes the whole ruleset.
After=local-fs.target nftables.service kith-boot.service
Wants=network-pre.target
Before=network-pre.target shutdown.target
Conflicts=shutdown.target

[Service]
Type=oneshot
RemainAfterExit=yes
TimeoutStartSec=30
# If Kith is gone from this node, the unit removes itself.
ExecStart=-/bin/sh -c 'if [ -e %s ] && [ -e %s ] && [ -x %[3]s ]; then exec %[3]s %s; fi; rm -f %s %s'
`

// plainPath matches the paths that need no quoting, neither for systemd nor for the shell.
var plainPath = regexp.MustCompile(`^/[\w./+-]*$`)

// Unit is the systemd unit that loads the saved rules before a node's network comes up. Its fields are paths on the host.
type Unit struct {
	Conflist, Plugin, RunDir string
}

// Install writes and enables the unit in the host's file system at root. It does nothing if the host has no directory
// for units, or if an administrator has masked the unit.
func (u Unit) Install(root string) error {
	file, link := filepath.Join(root, UnitPath), filepath.Join(root, UnitLink)
	if dir, err := os.Lstat(filepath.Dir(file)); err != nil || !dir.IsDir() || isMasked(file) {
		return nil
	}
	for _, path := range []string{u.Conflist, u.Plugin, u.RunDir} {
		if !plainPath.MatchString(path) {
			return errors.Join(fmt.Errorf("the path %q has a character other than letters, digits and ./+-_", path), RemoveUnit(root))
		}
	}
	text := fmt.Sprintf(unitFormat, bootload.RulesPath, u.Conflist, u.Plugin, bootload.Command+" "+u.RunDir, UnitLink, UnitPath)
	if bootload.ReadFile(file) != text {
		if err := atomicfile.Write(file, []byte(text), 0o644); err != nil {
			return err
		}
	}
	if err := os.MkdirAll(filepath.Dir(link), 0o755); err != nil {
		return err
	}
	if err := os.Symlink(UnitPath, link); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// RemoveUnit removes the unit from the host's file system at root. It keeps an administrator's mask.
func RemoveUnit(root string) error {
	err := updateFile(filepath.Join(root, UnitLink), "")
	if file := filepath.Join(root, UnitPath); !isMasked(file) {
		err = errors.Join(err, updateFile(file, ""))
	}
	return err
}

// isMasked recognizes the symbolic link that systemctl mask creates.
func isMasked(file string) bool {
	_, err := os.Readlink(file)
	return err == nil
}
