package kernel

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"os"
	"slices"

	"golang.org/x/net/bpf"
	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
	"golang.org/x/time/rate"

	"github.com/kithnet/kith/internal/task"
)

// A challenge is an ICMP echo request, because every NodeFirewall admits those from any address. Its data is
// challengeMagic, a byte with the length of the token, the token, and the name of the sending node.
const (
	challengeMagic = "kith"
	echoHeaderLen  = 8
	// maxResponsesPerSecond limits the messages that forged challenges can cause.
	maxResponsesPerSecond = 200
)

// icmpFamily has what differs between ICMP and ICMPv6.
type icmpFamily struct {
	network string
	request icmp.Type
	// skipIPHeader sets register X to the offset of the ICMP header. A raw IPv6 socket receives no IP header.
	skipIPHeader bpf.Instruction
	requestType  uint32
}

func icmpFamilies() []icmpFamily {
	return []icmpFamily{
		{"ip4:1", ipv4.ICMPTypeEcho, bpf.LoadMemShift{}, uint32(ipv4.ICMPTypeEcho)},
		{"ip6:58", ipv6.ICMPTypeEchoRequest, bpf.LoadConstant{Dst: bpf.RegX}, uint32(ipv6.ICMPTypeEchoRequest)},
	}
}

// SendChallenge sends a token from the named node to an address.
func SendChallenge(node string, to netip.Addr, token []byte) error {
	f := icmpFamilies()[to.BitLen()/128]
	data := slices.Concat([]byte(challengeMagic), []byte{byte(len(token))}, token, []byte(node))
	message, err := (&icmp.Message{Type: f.request, Body: &icmp.Echo{ID: os.Getpid() & 0xffff, Data: data}}).Marshal(nil)
	if err != nil {
		return err
	}
	conn, err := net.DialIP(f.network, nil, &net.IPAddr{IP: to.AsSlice()})
	if err != nil {
		return err
	}
	_, err = conn.Write(message)
	return errors.Join(err, conn.Close())
}

// ReceiveChallenges calls respond with the sender and token of each challenge, until ctx is canceled or reading fails.
func ReceiveChallenges(ctx context.Context, respond func(node string, token []byte)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	readers, ctx := errgroup.WithContext(ctx)
	limit := rate.NewLimiter(maxResponsesPerSecond, maxResponsesPerSecond)
	for _, f := range icmpFamilies() {
		conn, err := f.listen()
		if errors.Is(err, unix.EAFNOSUPPORT) {
			continue // IPv6 is disabled
		} else if err != nil {
			return fmt.Errorf("open a raw socket for %s: %w", f.network, err)
		}
		context.AfterFunc(ctx, func() { _ = conn.Close() })
		readers.Go(func() error {
			for message := make([]byte, 512); ; {
				n, _, err := conn.ReadFrom(message)
				if err = cmp.Or(err, limit.Wait(ctx)); err != nil {
					return task.IgnoreCanceled(ctx, err)
				}
				if node, token, ok := parseChallenge(message[:n]); ok {
					respond(node, token)
				}
			}
		})
	}
	return readers.Wait()
}

// listen returns a socket that receives only challenges, so that other pings cost the agent nothing.
func (f icmpFamily) listen() (net.PacketConn, error) {
	filter, err := bpf.Assemble([]bpf.Instruction{
		f.skipIPHeader,
		bpf.LoadIndirect{Size: 1},
		bpf.JumpIf{Val: f.requestType, SkipFalse: 3},
		bpf.LoadIndirect{Off: echoHeaderLen, Size: 4},
		bpf.JumpIf{Val: binary.BigEndian.Uint32([]byte(challengeMagic)), SkipFalse: 1},
		bpf.RetConstant{Val: math.MaxUint16},
		bpf.RetConstant{},
	})
	if err != nil {
		return nil, err
	}
	conn, err := net.ListenIP(f.network, nil)
	if err != nil {
		return nil, err
	}
	if err := ipv4.NewPacketConn(conn).SetBPF(filter); err != nil { // the option is the same in both families
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}

func parseChallenge(message []byte) (node string, token []byte, ok bool) {
	data, ok := bytes.CutPrefix(message[min(len(message), echoHeaderLen):], []byte(challengeMagic))
	if !ok || len(data) == 0 || len(data) <= 1+int(data[0]) {
		return "", nil, false
	}
	end := 1 + int(data[0])
	return string(data[end:]), data[1:end], true
}
