// Package bootload loads the rules that the agent has saved for a node's next boot. It runs in kith-cni, which Kith's
// systemd unit and the container runtime call.
//
// Input: the file boot.nft. Output: its nftables tables, and a record of the attempt in the run directory.
//
// Invariants:
//   - There is at most one attempt in a boot, so nothing renews the rules' time limits.
//   - No attempt runs during or after an agent's start.
//   - A caller returns only after a concurrent attempt has ended.
//
// Out of scope: the content of the file, and the removal of the tables (agent/bootrules).
package bootload

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/google/nftables"

	"github.com/kithnet/kith/internal/atomicfile"
)

const (
	// RulesPath is the file with the saved rules. It does not depend on the configuration.
	RulesPath = "/var/lib/kith-install/boot.nft"
	// AttemptFile, in the run directory, has the boot's ID and the Outcome. It is also the lock for an attempt.
	AttemptFile = "boot-load"
	// LoadsFile, beside the saved rules, has a byte for each boot that has loaded them since an agent last started.
	LoadsFile = "boot-loads"
	// Command is the argument with which kith-cni only loads the rules. The run directory follows it.
	Command = "load-boot-rules"
	// GuardTable drops unencrypted traffic to peers and pods until the agent's own table does.
	GuardTable = "kith_boot"
	// NodeFirewallHeading separates the guard's part of the file from the node firewall's.
	NodeFirewallHeading = "# Node firewall\n"
	// BootIDPath is the file with an ID that changes at each boot.
	BootIDPath = "/proc/sys/kernel/random/boot_id"

	// The names of the agent's first WireGuard device and of its table, which are the same in every release.
	meshDevice, policyTable = "kith0", "kith"

	// maxLoads is the number of boots without an agent after which the rules count as abandoned, as after kubeadm reset.
	maxLoads = 5

	nftTimeout   = 20 * time.Second
	maxFileBytes = 64 << 20
)

// Outcome is the result of a boot's attempt. Any value but the two constants describes a failure.
type Outcome string

// The outcomes that are not failures.
const (
	Loaded Outcome = "loaded"
	// NotNeeded means that the node had no saved guard, or that an agent had already run in this boot.
	NotNeeded Outcome = "not needed"
)

// Failed reports whether some saved rules were not loaded.
func (o Outcome) Failed() bool { return o != "" && o != Loaded && o != NotNeeded }

// Loader has the paths that a node's loader and its agent share.
type Loader struct {
	RulesPath, RunDir string
	// KubeletStartsPods is true if the kubelet already starts pods, so that a load no longer covers the boot.
	KubeletStartsPods bool
}

// Load loads the saved rules with the program nft, unless this boot has had its attempt. It creates no file on a node
// without saved rules.
func (l Loader) Load(nft func() (path string, err error)) (Outcome, error) {
	if _, err := os.Stat(l.RulesPath); err != nil {
		return NotNeeded, nil
	}
	return l.once(func() Outcome {
		if l.countLoad() > maxLoads && os.Remove(l.RulesPath) == nil {
			_ = os.Remove(l.loadsPath())
			return Outcome(fmt.Sprintf("the rules were deleted, because no agent had started in %d boots", maxLoads))
		}
		if hasTable(GuardTable) { // kith-boot.service keeps no record
			return Loaded
		}
		if _, err := net.InterfaceByName(meshDevice); err == nil { // an agent has run, even if this RunDir has no record of it
			return NotNeeded
		}
		outcome := load(ReadFile(l.RulesPath), nft)
		if outcome == Loaded && l.KubeletStartsPods {
			return "neither systemd nor the container runtime called kith-cni before the kubelet started pods"
		}
		return outcome
	})
}

func (l Loader) loadsPath() string { return filepath.Join(filepath.Dir(l.RulesPath), LoadsFile) }

// countLoad returns the number of boots since an agent last started, including this one.
func (l Loader) countLoad() int {
	loads := ReadFile(l.loadsPath()) + "."
	_ = atomicfile.Write(l.loadsPath(), []byte(loads), 0o600) // a full or read-only disk must not prevent the load
	return len(loads)
}

// Finish waits for a running attempt, prevents any later one, and returns the outcome. An agent calls it before it
// reads or writes a table.
func (l Loader) Finish() (Outcome, error) {
	defer func() { _ = os.Remove(l.loadsPath()) }() // the file is usually missing
	return l.once(func() Outcome {
		switch {
		case hasTable(GuardTable):
			return Loaded
		case ReadFile(l.RulesPath) == "" || hasTable(policyTable):
			return NotNeeded
		}
		return "neither systemd nor the container runtime called kith-cni before the agent started"
	})
}

// once returns the recorded outcome of this boot. If there is none, it records that of attempt.
func (l Loader) once(attempt func() Outcome) (_ Outcome, err error) {
	bootID, err := os.ReadFile(BootIDPath)
	if err := errors.Join(err, os.MkdirAll(l.RunDir, 0o755)); err != nil {
		return "", err
	}
	file, err := os.OpenFile(filepath.Join(l.RunDir, AttemptFile), os.O_RDWR|os.O_CREATE|syscall.O_NOFOLLOW, 0o600)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	if err := syscall.Flock(int(file.Fd()), syscall.LOCK_EX); err != nil {
		return "", fmt.Errorf("lock %s: %w", file.Name(), err)
	}
	if recorded, found := strings.CutPrefix(ReadFile(file.Name()), string(bootID)); found {
		return Outcome(recorded), nil
	}
	outcome := attempt()
	if err := file.Truncate(0); err != nil {
		return outcome, err
	}
	_, err = file.WriteString(string(bootID) + string(outcome))
	return outcome, err
}

// load falls back to netlink for the pod guard, which is all that a node with default settings saves.
func load(script string, nft func() (string, error)) Outcome {
	nftErr := runNft(script, nft)
	if nftErr == nil && !HasGuard(script) {
		return NotNeeded // only the guard's table shows the agent that a boot is covered
	} else if nftErr == nil {
		return Loaded
	}
	guard, err := findPodTraffic(script)
	if err == nil {
		err = guard.load()
	}
	switch {
	case err != nil:
		return Outcome(fmt.Sprintf("%v; load the guard for pods without nft: %v", nftErr, err))
	case ProtectsNode(script):
		return Outcome(fmt.Sprintf("only the guard for pods was loaded: %v", nftErr))
	}
	return Loaded
}

// HasGuard reports whether saved rules create GuardTable.
func HasGuard(script string) bool { return strings.Contains(script, "table inet "+GuardTable) }

// ProtectsNode reports whether saved rules have a node firewall, or guard the traffic to node IPs.
func ProtectsNode(script string) bool {
	guard, _ := findPodTraffic(script) // the file may have no guard
	_, firewall, _ := strings.Cut(script, NodeFirewallHeading)
	return guard.HasPeers || firewall != ""
}

// FindNft returns the path of nft. A container runtime's PATH may lack the system's directories.
func FindNft() (string, error) {
	for _, name := range []string{"nft", "/usr/sbin/nft", "/sbin/nft"} {
		if path, err := exec.LookPath(name); err == nil {
			return path, nil
		}
	}
	return "", errors.New("nft is not installed")
}

// runNft passes the script through a pipe, because SELinux does not let nft read files in /var/lib.
func runNft(script string, nft func() (string, error)) error {
	path, err := nft()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), nftTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, path, "-f", "-")
	cmd.Stdin, cmd.WaitDelay = strings.NewReader(script), time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // nft must not outlive the lock
	if out, err := cmd.CombinedOutput(); err != nil {
		firstLine, _, _ := strings.Cut(string(out), "\n")
		return fmt.Errorf("run %s: %w: %.200s", path, err, firstLine)
	}
	return nil
}

func hasTable(name string) bool {
	_, err := new(nftables.Conn).ListTableOfFamily(name, nftables.TableFamilyINet)
	return err == nil
}

// ReadFile returns the content of a regular file, or "" if it is unreadable.
func ReadFile(path string) string {
	file, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0) // opening a FIFO must not block
	if err != nil {
		return ""
	}
	defer func() { _ = file.Close() }()
	if info, err := file.Stat(); err != nil || !info.Mode().IsRegular() || info.Size() > maxFileBytes {
		return ""
	}
	data, err := io.ReadAll(file)
	if err != nil {
		return ""
	}
	return string(data)
}
