package agent

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/kithnet/kith/agent/installrecord"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/ipam"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/overlay/wireguard"
	"github.com/kithnet/kith/policy/compile"
)

const moveStateDirHelp = `see "Move the state directory" in docs/reference/configuration.md`

// kernelLeftovers is what an earlier agent has left in the kernel since the node booted.
type kernelLeftovers struct {
	podInterfaces  []string
	meshConfigured bool
}

func readKernelLeftovers() (k kernelLeftovers, err error) {
	interfaces, err := net.Interfaces()
	if err != nil {
		return k, fmt.Errorf("list interfaces: %w", err)
	}
	for _, i := range interfaces {
		if strings.HasPrefix(i.Name, cni.HostVethPrefix) && len(i.Name) == len(cni.Key{}.HostInterface()) {
			k.podInterfaces = append(k.podInterfaces, i.Name)
		} else if i.Name == compile.Devices[0] {
			// Only an address shows that an agent has run, because kith-wireguard creates the device on a new node too.
			addresses, _ := i.Addrs()
			k.meshConfigured = slices.ContainsFunc(addresses, func(a net.Addr) bool {
				prefix, ok := a.(*net.IPNet)
				return ok && prefix.IP.IsGlobalUnicast()
			})
		}
	}
	return k, nil
}

// recordDirectories adds the configured directories to the node's install record, and returns an error if the agent
// must not start in the configured state directory. It must run before anything changes the kernel or creates a key.
// The record is optional, so that the agent also runs with a full disk or a manifest that does not mount it.
func (e *environment) recordDirectories() error {
	previous := ""
	err := installrecord.Update(installrecord.Dir, func(r *installrecord.Record) {
		previous = r.ActiveStateDir
		r.AddConfig(e.cfg)
	})
	if err != nil {
		e.log.Warn("cannot record Kith's directories on the node; a change of stateDir may go unnoticed, and kith uninstall --cleanup will need --config",
			"directory", installrecord.Dir, "error", err)
		if previous == "" {
			return nil // skip the check: without a record, lost state would look like a changed stateDir
		}
	}
	leftovers, err := readKernelLeftovers()
	if err != nil {
		return err
	}
	return checkStateDir(previous, e.cfg.StateDir, leftovers)
}

// recordActiveStateDir records that the node's keys are in the configured state directory.
func (e *environment) recordActiveStateDir() {
	err := installrecord.Update(installrecord.Dir, func(r *installrecord.Record) {
		r.ActiveStateDir, r.KeysMissing = e.cfg.StateDir, false
	})
	if err != nil {
		e.log.Debug("cannot record the state directory", "error", err) // recordDirectories has warned
	}
}

// checkStateDir returns an error if stateDir has changed, and the node's state has not moved with it. The agent would
// otherwise generate keys that its peers reject, and block the interfaces of all running pods. previous is empty if the
// node has no record. A state that is lost from an unchanged directory is no error.
func checkStateDir(previous, configured string, leftovers kernelLeftovers) error {
	if previous == configured {
		return nil
	}
	_, err := os.Stat(filepath.Join(configured, wireguard.KeyFile))
	hasKeys := !errors.Is(err, fs.ErrNotExist)
	if previous == "" {
		if hasKeys || !leftovers.meshConfigured && len(leftovers.podInterfaces) == 0 {
			return nil
		}
		return fmt.Errorf("stateDir %s has no keys, although an agent has set up this node with another directory (by default %s) or has lost them: "+
			"set stateDir back, or %s. If the keys are lost, reboot the node", configured, config.Default().StateDir, moveStateDirHelp)
	}
	missing := "this node's keys"
	if hasKeys {
		name, err := findUnrecordedInterface(configured, leftovers.podInterfaces)
		if name == "" || err != nil {
			return err
		}
		missing = "the IP allocation of the pod interface " + name
	}
	return fmt.Errorf("stateDir has changed from %[1]s to %[2]s, which lacks %[3]s: set stateDir back to %[1]s, or %[4]s",
		previous, configured, missing, moveStateDirHelp)
}

// findUnrecordedInterface returns a pod interface that the IPAM journal in stateDir does not list, or "".
func findUnrecordedInterface(stateDir string, interfaces []string) (string, error) {
	if len(interfaces) == 0 {
		return "", nil // no pod depends on the journal, so a damaged one must not cause an error
	}
	store, err := ipam.Open(filepath.Join(stateDir, "ipam"))
	if err != nil {
		return "", err
	}
	unrecorded := slices.Clone(interfaces)
	for _, attachment := range store.List() {
		unrecorded = slices.DeleteFunc(unrecorded, func(name string) bool { return name == attachment.HostInterface })
	}
	return cmp.Or(unrecorded...), store.Close()
}
