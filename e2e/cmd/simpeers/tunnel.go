//go:build ignore

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay/claim"
	"github.com/kithnet/kith/overlay/wireguard"
)

const controlDir = "/run/wireguard"

// tunnel is a peer's two WireGuard devices. The TUN devices and their routes are in the peer's own network namespace,
// and the UDP sockets are in the process's namespace.
type tunnel struct {
	*wireguard.Device
	names [claim.Lanes]string // unique in the process, because all peers share controlDir
	netns netns.NsHandle
	// announcements is never read. Without it, each announcement of a pod IP would cause an ICMP error.
	announcements *net.UDPConn
}

func (p *peer) openTunnel(keys *wireguard.Keyring) (_ *tunnel, err error) {
	t := &tunnel{names: [claim.Lanes]string{p.node.Name + "-0", p.node.Name + "-1"}}
	var devices [claim.Lanes]tun.Device
	err = withNetnsRestored(func() (err error) {
		if t.netns, err = netns.New(); err != nil {
			return err
		}
		for lane, name := range t.names {
			if devices[lane], err = createTUN(name); err != nil {
				return fmt.Errorf("create TUN device %s: %w", name, err)
			}
		}
		if t.announcements, err = net.ListenUDP("udp4", &net.UDPAddr{Port: int(p.cluster.config.Announce.Port)}); err != nil {
			return err
		}
		t.Device, err = wireguard.Open(wireguard.Options{Names: t.names, Keys: keys, Mode: wireguard.Userspace})
		return errors.Join(err, p.prober.EnableLanes(t.names))
	})
	if err != nil {
		return nil, err
	}
	for lane, name := range t.names {
		d := device.NewDevice(devices[lane], &addressBind{ip: p.ip}, device.NewLogger(device.LogLevelSilent, ""))
		err = errors.Join(err, d.Up(), serveControlSocket(name, d))
	}
	return t, err
}

// inside returns a task that calls run in the peer's network namespace.
func (t *tunnel) inside(run task.Func) task.Func {
	return func(ctx context.Context) error {
		return withNetnsRestored(func() error {
			if err := netns.Set(t.netns); err != nil {
				return err
			}
			return run(ctx)
		})
	}
}

// withNetnsRestored runs f, which may change the thread's network namespace.
func withNetnsRestored(f func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	original, err := netns.Get()
	if err != nil {
		return err
	}
	return errors.Join(f(), netns.Set(original), original.Close())
}

// plainTUN is a tun.Device without offloads, for which wireguard-go's own device allocates megabytes.
type plainTUN struct{ file *os.File }

func createTUN(name string) (tun.Device, error) {
	request, errName := unix.NewIfreq(name)
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err := errors.Join(errName, err); err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		return nil, err
	}
	return plainTUN{os.NewFile(uintptr(fd), name)}, nil
}

func (t plainTUN) Read(packets [][]byte, sizes []int, offset int) (_ int, err error) {
	sizes[0], err = t.file.Read(packets[0][offset:])
	return 1, err
}

func (t plainTUN) Write(packets [][]byte, offset int) (int, error) {
	for i, packet := range packets {
		if _, err := t.file.Write(packet[offset:]); err != nil {
			return i, err
		}
	}
	return len(packets), nil
}

func (t plainTUN) File() *os.File         { return t.file }
func (t plainTUN) Name() (string, error)  { return t.file.Name(), nil }
func (t plainTUN) Close() error           { return t.file.Close() }
func (plainTUN) MTU() (int, error)        { return underlayMTU, nil } // it only limits the padding
func (plainTUN) Events() <-chan tun.Event { return nil }
func (plainTUN) BatchSize() int           { return 1 }

func serveControlSocket(name string, d *device.Device) error {
	if err := os.MkdirAll(controlDir, 0o700); err != nil {
		return err
	}
	listener, err := net.Listen("unix", filepath.Join(controlDir, name+".sock"))
	if err != nil {
		return err
	}
	go func() {
		for {
			c, err := listener.Accept()
			exitOnError(err)
			go d.IpcHandle(c)
		}
	}()
	return nil
}

// addressBind is a conn.Bind on one IP. The default one listens on all IPs, so the peers could not use the same port.
type addressBind struct {
	ip     netip.Addr
	socket *net.UDPConn
}

func (b *addressBind) Open(port uint16) ([]conn.ReceiveFunc, uint16, error) {
	socket, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(netip.AddrPortFrom(b.ip, port)))
	b.socket = socket
	return []conn.ReceiveFunc{func(packets [][]byte, sizes []int, from []conn.Endpoint) (int, error) {
		size, source, err := socket.ReadFromUDPAddrPort(packets[0])
		sizes[0], from[0] = size, &conn.StdNetEndpoint{AddrPort: source}
		return 1, err
	}}, port, err
}

func (b *addressBind) Close() error {
	if b.socket == nil {
		return nil
	}
	return b.socket.Close()
}

func (b *addressBind) Send(packets [][]byte, to conn.Endpoint) error {
	for _, packet := range packets {
		if _, err := b.socket.WriteToUDPAddrPort(packet, to.(*conn.StdNetEndpoint).AddrPort); err != nil {
			return err
		}
	}
	return nil
}

func (*addressBind) ParseEndpoint(text string) (conn.Endpoint, error) {
	address, err := netip.ParseAddrPort(text)
	return &conn.StdNetEndpoint{AddrPort: address}, err
}

func (*addressBind) SetMark(uint32) error { return nil }
func (*addressBind) BatchSize() int       { return 1 }
