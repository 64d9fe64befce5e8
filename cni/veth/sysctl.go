package veth

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
)

// sysctls reads and writes the network sysctls of the calling thread's network namespace.
type sysctls struct {
	root string
}

// sysctlSetting is a path relative to /proc/sys/net, and its desired value.
type sysctlSetting struct {
	path  string
	value string
}

func (s sysctls) configureHostSide(a cni.Attachment) error {
	for _, want := range a.HostSysctls() {
		set := s.set
		if want.Optional {
			set = s.setIfExists
		}
		if err := set([]sysctlSetting{{want.Path(a.HostInterface), want.Value}}); err != nil {
			return err
		}
	}
	return nil
}

// readHostSide returns the value of cni.HostSide.Sysctls for the named veth.
func (s sysctls) readHostSide(name string) map[string]string {
	values := map[string]string{}
	for _, setting := range (cni.Attachment{Addresses: []netip.Addr{netip.IPv6Unspecified()}}).HostSysctls() {
		path := setting.Path(name)
		if value, err := s.get(path); err == nil {
			values[path] = value
		}
	}
	return values
}

func (s sysctls) configurePodSide(a cni.Attachment) error {
	v6 := "ipv6/conf/" + a.IfName
	settings := []sysctlSetting{{v6 + "/accept_ra", "0"}, {v6 + "/accept_dad", "0"}, {v6 + "/dad_transmits", "0"}}
	if !slices.ContainsFunc(a.Addresses, netip.Addr.Is6) {
		return s.setIfExists(settings)
	}
	return s.set(append(settings,
		sysctlSetting{"ipv6/conf/all/disable_ipv6", "0"},
		sysctlSetting{"ipv6/conf/default/disable_ipv6", "0"},
		sysctlSetting{v6 + "/disable_ipv6", "0"},
		// Keep IPv6 addresses while the interface is down, as the kernel does for IPv4. Some tools set the interface
		// down to change its MAC address.
		sysctlSetting{v6 + "/keep_addr_on_down", "1"}))
}

// IgnoreARP sets arp_ignore on all pod veths, so that the node neither replies to ARP requests from pods nor creates
// neighbor entries for them. It is for veths that an older agent created without NOARP. Setting NOARP on a live veth
// would briefly flush its permanent neighbor entries.
func (l *Links) IgnoreARP(ctx context.Context) error {
	names, err := l.List(ctx)
	if err != nil {
		return err
	}
	var failed error
	for _, name := range names {
		failed = errors.Join(failed, l.sysctls.setIfExists([]sysctlSetting{{"ipv4/conf/" + name + "/arp_ignore", "8"}}))
	}
	return failed
}

// EnableIPv4Forwarding enables IPv4 forwarding on the node.
func (l *Links) EnableIPv4Forwarding() error {
	return l.sysctls.set([]sysctlSetting{{"ipv4/ip_forward", "1"}})
}

// EnableIPv6Forwarding enables IPv6 forwarding on the node. It first changes accept_ra from 1 to 2 on each interface,
// because a forwarding node would otherwise ignore the router advertisements that provide its addresses and routes.
func (l *Links) EnableIPv6Forwarding() error {
	const forwarding = "ipv6/conf/all/forwarding"
	if current, err := l.sysctls.get(forwarding); err != nil || current == "1" {
		return err
	}
	interfaces, err := os.ReadDir(filepath.Join(l.sysctls.root, "net/ipv6/conf"))
	if err != nil {
		return fmt.Errorf("list interfaces: %w", err)
	}
	for _, dir := range interfaces {
		ra := "ipv6/conf/" + dir.Name() + "/accept_ra"
		if dir.Name() == "all" || dir.Name() == "default" {
			continue
		}
		if current, err := l.sysctls.get(ra); err != nil || current != "1" {
			continue
		}
		if err := l.sysctls.setIfExists([]sysctlSetting{{ra, "2"}}); err != nil {
			return err
		}
	}
	return l.sysctls.set([]sysctlSetting{{forwarding, "1"}})
}

// get returns a sysctl's value. It uses raw system calls because it is hot: it runs several times per pod every
// minute. Package os would make three times as many system calls, and wake the network poller.
func (s sysctls) get(path string) (string, error) {
	fd, err := unix.Open(filepath.Join(s.root, "net", path), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", fmt.Errorf("read sysctl %s: %w", path, err)
	}
	defer func() { _ = unix.Close(fd) }()
	data := make([]byte, 64)
	n, err := unix.Read(fd, data)
	if err != nil {
		return "", fmt.Errorf("read sysctl %s: %w", path, err)
	}
	return strings.TrimSpace(string(data[:n])), nil
}

// set writes only the sysctls whose values differ, so that it succeeds on a read-only /proc/sys that is already
// correct.
func (s sysctls) set(settings []sysctlSetting) error {
	for _, want := range settings {
		if current, err := s.get(want.path); err == nil && current == want.value {
			continue
		}
		path := filepath.Join(s.root, "net", want.path)
		if err := os.WriteFile(path, []byte(want.value), 0o644); err != nil {
			return fmt.Errorf("write sysctl: %w", err)
		}
	}
	return nil
}

func (s sysctls) setIfExists(settings []sysctlSetting) error {
	for _, one := range settings {
		err := s.set([]sysctlSetting{one})
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}
