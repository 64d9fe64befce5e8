package wireguard

import (
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/overlay"
)

var (
	errNoWireGuard = errors.New("the kernel has no WireGuard support (CONFIG_WIREGUARD): " +
		"load the module wireguard, or set wireguard.implementation to auto")
	errNoIPv6 = errors.New("the cluster has IPv6 pod CIDRs, but IPv6 is unavailable on this node: " +
		"it needs CONFIG_IPV6, no ipv6.disable=1 boot parameter, and the sysctl net.ipv6.conf.all.disable_ipv6=0")
)

// addFailure joins a step's error to failed, the errors so far. If many steps fail for one cause, such as a missing
// kernel feature, that cause is added only once.
func (d *Device) addFailure(failed error, step overlay.Step, err error) error {
	feature := d.missingFeature(step, err)
	switch {
	case feature != nil && errors.Is(failed, feature), errors.Is(err, errNotServed) && errors.Is(failed, errNotServed):
		return failed
	case feature != nil:
		return errors.Join(failed, feature)
	}
	return errors.Join(failed, fmt.Errorf("%s: %w", step, err))
}

// missingFeature returns an error that names the missing kernel feature that made a step fail, or nil if that was not
// the cause.
func (d *Device) missingFeature(step overlay.Step, err error) error {
	var addr netip.Addr
	device := "all"
	switch s := step.(type) {
	case overlay.CreateDevice:
		if d.mode == Kernel && errors.Is(err, unix.EOPNOTSUPP) {
			return errNoWireGuard
		}
	case overlay.AddAddress:
		addr, device = s.Addr, d.laneOf(step).name
	case overlay.SetRoute:
		addr, device = s.Route.CIDR.Addr(), d.laneOf(step).name
	case overlay.AddUnreachable:
		addr = s.CIDR.Addr()
	}
	if addr.Is6() && d.sysctls.lacksIPv6(device) {
		return errNoIPv6
	}
	return nil
}

func (s sysctls) lacksIPv6(device string) bool {
	_, err := s.get("ipv6/conf/all/disable_ipv6")
	disabled, _ := s.get(filepath.Join("ipv6/conf", device, "disable_ipv6"))
	return errors.Is(err, fs.ErrNotExist) || disabled == "1"
}
