package wireguard

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// sysctls is the path of the node's /proc/sys, or of a writable mount of it in the container.
type sysctls string

// deviceSettings returns the sysctl values that a WireGuard device needs, by path below /proc/sys/net:
//   - Reverse path filtering is relaxed, because packets can arrive on the device that is not used for sending.
//   - That filter honors the packet mark, because only marked packets have a route to an egress gateway's destinations.
//   - Forwarding is enabled per device, because toggling it for all devices overwrites the device's setting.
//   - IPv6 autoconfiguration is off, to keep its traffic out of the tunnel.
//
// The files of a disabled IP family do not exist.
func (s sysctls) deviceSettings(device string) map[string]string {
	all := map[string]string{
		filepath.Join("ipv4/conf", device, "rp_filter"):      s.desiredRPFilter(),
		filepath.Join("ipv4/conf", device, "forwarding"):     "1",
		filepath.Join("ipv4/conf", device, "src_valid_mark"): "1",
		filepath.Join("ipv6/conf", device, "addr_gen_mode"):  "1",
		filepath.Join("ipv6/conf", device, "accept_ra"):      "0",
	}
	if node, err := s.get("ipv6/conf/all/forwarding"); err == nil && node != "0" {
		all[filepath.Join("ipv6/conf", device, "forwarding")] = node
	}
	return all
}

// applyDeviceSettings writes the sysctls that the device needs.
func (s sysctls) applyDeviceSettings(device string) error {
	var failed error
	for name, value := range s.deviceSettings(device) {
		failed = errors.Join(failed, s.set(name, value))
	}
	return failed
}

// hasDeviceSettings reports whether the device has the sysctls that it needs. It also accepts a loose reverse path
// filter, which systemd sets on every new device and which drops none of the mesh's packets.
func (s sysctls) hasDeviceSettings(device string) bool {
	for name, value := range s.deviceSettings(device) {
		current, err := s.get(name)
		if loose := filepath.Base(name) == "rp_filter" && current == "2"; err == nil && current != value && !loose {
			return false
		}
	}
	return true
}

// desiredRPFilter returns 0 (off), or 2 (loose) if the setting for all devices is 1 (strict), because the kernel uses
// the higher of the two values.
func (s sysctls) desiredRPFilter() string {
	if all, err := s.get("ipv4/conf/all/rp_filter"); err == nil && all == "1" {
		return "2"
	}
	return "0"
}

func (s sysctls) get(name string) (string, error) {
	text, err := os.ReadFile(filepath.Join(string(s), "net", name))
	return strings.TrimSpace(string(text)), err
}

func (s sysctls) set(name, value string) error {
	current, err := s.get(name)
	if errors.Is(err, fs.ErrNotExist) || err == nil && current == value {
		return nil
	}
	if err := os.WriteFile(filepath.Join(string(s), "net", name), []byte(value), 0); err != nil {
		return fmt.Errorf("set %s to %s: %w", name, value, err)
	}
	return nil
}
