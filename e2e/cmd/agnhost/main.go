// Command agnhost is a fast front end for Kubernetes' agnhost test program. The upstream binary needs 0.1 s of CPU time
// to start, and the conformance specs run it about ten thousand times against a few hundred pods. This command
// implements the two subcommands below itself, and execs /agnhost-upstream for everything else. If the kernel has no
// SCTP sockets, it emulates SCTP with raw INIT and INIT ACK packets.
//
//	agnhost porter                                      serve port N for each SERVE_{TCP,UDP,SCTP}_PORT_N=TEXT
//	agnhost connect --protocol=P --timeout=D HOST:PORT  test a connection, with upstream's error messages
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/sctp"
)

const upstreamBinary = "/agnhost-upstream"

func main() {
	if err := run(os.Args[1:]); err != nil {
		// The conformance specs match the error text exactly, so it gets no prefix.
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) == 1 && args[0] == "porter" {
		if ports := parseServedPorts(os.Environ()); len(ports) > 0 {
			return serveAll(ports)
		}
	}
	if len(args) > 1 && args[0] == "connect" {
		flags := flag.NewFlagSet("connect", flag.ContinueOnError)
		flags.SetOutput(io.Discard)
		protocol := flags.String("protocol", "tcp", "")
		timeout := flags.Duration("timeout", 0, "")
		// Parse twice, because Kubernetes' agnhost also accepts flags after the address.
		var to string
		err := flags.Parse(args[1:])
		if err == nil && flags.NArg() > 0 {
			to = flags.Arg(0)
			err = flags.Parse(flags.Args()[1:])
		}
		if err == nil && flags.NArg() == 0 {
			switch {
			case *protocol == "tcp", *protocol == "udp":
				return connect(*protocol, to, *timeout)
			case *protocol == "sctp" && !hasSCTP():
				return connectRawSCTP(to, *timeout)
			}
		}
	}
	return unix.Exec(upstreamBinary, os.Args, os.Environ())
}

func hasSCTP() bool {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, unix.IPPROTO_SCTP)
	if err != nil {
		return false
	}
	unix.Close(fd)
	return true
}

// connectRawSCTP sends SCTP INIT packets from a raw socket, and returns nil if an INIT ACK arrives before the timeout.
func connectRawSCTP(address string, timeout time.Duration) error {
	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return err
	}
	network := "ip4:132"
	if to.Addr().Is6() {
		network = "ip6:132"
	}
	conn, err := net.DialIP(network, nil, &net.IPAddr{IP: to.Addr().AsSlice(), Zone: to.Addr().Zone()})
	if err != nil {
		return err
	}
	defer conn.Close()
	if !sctp.Connect(conn, uint16(20000+os.Getpid()%20000), to.Port(), time.Now().Add(timeout)) {
		return errors.New("TIMEOUT")
	}
	return nil
}
