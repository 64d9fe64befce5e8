package userspace

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/tun"
)

const (
	tunDevicePath = "/dev/net/tun"
	// The device number of /dev/net/tun, from the kernel's Documentation/admin-guide/devices.txt.
	tunMajor = 10
	tunMinor = 200
	// txQueueLength is how many packets the TUN device can queue while this process gets no CPU time. That is about one
	// second of traffic at 2,000 packets per second. The kernel's default is 500.
	txQueueLength = 2048
)

// openTUN creates the persistent TUN device or attaches to the existing one. It enables the offloads (vnet_hdr) that
// let wireguard-go process packets in batches.
func openTUN(name string) (tun.Device, error) {
	if err := ensureTUNDeviceFile(); err != nil {
		return nil, addTUNRemedy(err)
	}
	file, err := attachTUN(name)
	if err != nil {
		return nil, addTUNRemedy(err)
	}
	if err := setTxQueueLength(name); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	link, err := net.InterfaceByName(name)
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	// wireguard-go always sets an MTU, so pass the current one.
	dev, err := tun.CreateTUNFromFile(file, link.MTU)
	if err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return dnsSplittingTUN{dev}, nil
}

// addTUNRemedy adds advice for the operator to an error from opening the TUN device.
func addTUNRemedy(err error) error {
	switch {
	case errors.Is(err, unix.EPERM), errors.Is(err, unix.EACCES):
		return fmt.Errorf("%w: the container runtime denies access to TUN, as crun and runc 1.2.0 to 1.2.3 do: use another runc version, "+
			"set the Helm value userspaceWireGuard.privileged, or load the kernel module wireguard, which needs no TUN, and restart this pod "+
			"(a node in a user namespace needs /dev/net/tun from its host)", err)
	case errors.Is(err, unix.EROFS), errors.Is(err, unix.ENOENT), errors.Is(err, unix.ENODEV), errors.Is(err, unix.ENXIO):
		return fmt.Errorf("%w: the node has no TUN support: load the kernel module tun (CONFIG_TUN) "+
			"or wireguard (CONFIG_WIREGUARD), which needs no TUN, and restart this pod", err)
	}
	return err
}

func attachTUN(name string) (*os.File, error) {
	fd, err := unix.Open(tunDevicePath, unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", tunDevicePath, err)
	}
	if err := bindPersistentTUN(fd, name); err != nil {
		unix.Close(fd)
		return nil, err
	}
	return os.NewFile(uintptr(fd), tunDevicePath), nil
}

func bindPersistentTUN(fd int, name string) error {
	req, err := unix.NewIfreq(name)
	if err != nil {
		return err
	}
	req.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI | unix.IFF_VNET_HDR)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, req); err != nil {
		return fmt.Errorf("attach (is there another %s, or another process on it?): %w", name, err)
	}
	if err := unix.IoctlSetInt(fd, unix.TUNSETPERSIST, 1); err != nil {
		return fmt.Errorf("make it persistent: %w", err)
	}
	return nil
}

// setTxQueueLength sets the device's transmit queue length. It uses netlink, because the SIOCSIFTXQLEN ioctl is denied
// in a user namespace.
func setTxQueueLength(name string) error {
	link, err := netlink.LinkByName(name)
	if err == nil {
		err = netlink.LinkSetTxQLen(link, txQueueLength)
	}
	if err != nil {
		return fmt.Errorf("set transmit queue length: %w", err)
	}
	return nil
}

// ensureTUNDeviceFile creates /dev/net/tun if it is missing, as it often is in a container.
func ensureTUNDeviceFile() error {
	_, err := os.Stat(tunDevicePath)
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(tunDevicePath), 0o755); err != nil {
		return err
	}
	err = unix.Mknod(tunDevicePath, unix.S_IFCHR|0o600, int(unix.Mkdev(tunMajor, tunMinor)))
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("make %s: %w", tunDevicePath, err)
	}
	return nil
}
