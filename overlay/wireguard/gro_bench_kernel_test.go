//go:build kernel

package wireguard_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/overlay/wireguard"
)

// BenchmarkGROTimer measures what the GRO timeout's timer costs on this machine, which instruction counts do not show.
// A TUN device with NAPI receives a TCP stream one segment at a time, as a WireGuard device does. The kernel drops the
// segments after GRO, so the result lacks what merging saves.
func BenchmarkGROTimer(b *testing.B) {
	const device, segmentsPerBurst = "napi0", 8
	for _, gap := range []time.Duration{12 * time.Microsecond, 120 * time.Microsecond} { // 1 Gbit/s and 100 Mbit/s
		for _, timeout := range []time.Duration{0, wireguard.GROTimeout} {
			b.Run(fmt.Sprintf("gap=%s/timeout=%s", gap, timeout), func(b *testing.B) {
				var bursts []time.Duration
				var err error
				newNetnsThread(b).do(func() {
					var fd int
					if fd, err = openNAPIDevice(device); err != nil {
						return
					}
					defer unix.Close(fd)
					linkUp(b, device)
					err = wireguard.SetGROTimeout(device, timeout)
					for sent := 0; err == nil && len(bursts) < b.N; {
						var burst time.Duration
						for i := 1; i <= segmentsPerBurst && err == nil; i, sent = i+1, sent+1 {
							segment := streamSegment(sent, map[bool]byte{false: flagACK, true: flagACK | flagPSH}[i == segmentsPerBurst])
							burst += timeWithInterrupts(gap, func() { _, err = unix.Write(fd, segment) })
						}
						bursts = append(bursts, burst)
					}
				})
				if err != nil {
					b.Fatal(err)
				}
				slices.Sort(bursts)
				b.ReportMetric(0, "ns/op")
				b.ReportMetric(float64(bursts[len(bursts)/2])/segmentsPerBurst, "ns/segment")
			})
		}
	}
}

func openNAPIDevice(name string) (int, error) {
	fd, openErr := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC, 0)
	request, nameErr := unix.NewIfreq(name)
	if err := errors.Join(openErr, nameErr); err != nil {
		return 0, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI | unix.IFF_NAPI)
	return fd, unix.IoctlIfreq(fd, unix.TUNSETIFF, request)
}

// timeWithInterrupts calls work, and spins for the rest of period. It returns the time of work, and of each pause of
// the spinning thread.
func timeWithInterrupts(period time.Duration, work func()) time.Duration {
	const shortestInterrupt = 400 * time.Nanosecond
	start := time.Now()
	work()
	busy := time.Since(start)
	for last := busy; last < period; {
		now := time.Since(start)
		if now-last > shortestInterrupt {
			busy += now - last
		}
		last = now
	}
	return busy
}

const flagPSH, flagACK = 0x08, 0x10

// streamSegment returns segment n of a TCP stream of zeros from 192.0.2.2 to 192.0.2.1.
func streamSegment(n int, flags byte) []byte {
	const size, headerSize = 1420, 20
	packet := make([]byte, size)
	ip, tcp := packet[:headerSize], packet[headerSize:2*headerSize]
	copy(ip, []byte{0x45, 0, size >> 8, size & 255, byte(n >> 8), byte(n), 0x40, 0, 64, unix.IPPROTO_TCP, 0, 0, 192, 0, 2, 2, 192, 0, 2, 1})
	binary.BigEndian.PutUint16(ip[10:], internetChecksum(ip))
	copy(tcp, []byte{1, 1, 2, 2, 12: 0x50, 13: flags})
	binary.BigEndian.PutUint32(tcp[4:], uint32(n*(size-2*headerSize)))
	pseudoHeader := binary.BigEndian.AppendUint16(slices.Concat(ip[12:], []byte{0, unix.IPPROTO_TCP}), size-headerSize)
	binary.BigEndian.PutUint16(tcp[16:], internetChecksum(slices.Concat(pseudoHeader, tcp)))
	return packet
}

func internetChecksum(data []byte) uint16 {
	var sum uint32
	for word := range slices.Chunk(data, 2) {
		sum += uint32(binary.BigEndian.Uint16(word))
		sum = sum&0xffff + sum>>16
	}
	return ^uint16(sum)
}
