package main

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/kithnet/kith/e2e/sctp"
)

// servedPort is a port to listen on, from a SERVE_* environment variable.
type servedPort struct {
	protocol string // TCP, UDP or SCTP
	number   uint16
	response string // response body
}

// parseServedPorts returns the ports that the SERVE_* variables in environ request. It returns nil if any variable
// requests something that only Kubernetes' full agnhost binary supports.
func parseServedPorts(environ []string) []servedPort {
	var all []servedPort
	for _, e := range environ {
		name, text, _ := strings.Cut(e, "=")
		spec, ok := strings.CutPrefix(name, "SERVE_")
		if !ok {
			continue
		}
		protocol, number, _ := strings.Cut(spec, "_PORT_")
		n, err := strconv.ParseUint(number, 10, 16)
		known := protocol == "TCP" || protocol == "UDP" || protocol == "SCTP" && !hasSCTP()
		if err != nil || !known {
			return nil
		}
		all = append(all, servedPort{protocol, uint16(n), text})
	}
	return all
}

// serveAll serves all ports concurrently, and returns the first error.
func serveAll(ports []servedPort) error {
	failed := make(chan error)
	for _, p := range ports {
		go func() { failed <- fmt.Errorf("%s port %d: %w", p.protocol, p.number, p.serve()) }()
	}
	return <-failed
}

func (p servedPort) serve() error {
	address := fmt.Sprintf(":%d", p.number)
	switch p.protocol {
	case "TCP":
		listener, err := net.Listen("tcp", address)
		if err != nil {
			return err
		}
		for {
			conn, err := listener.Accept()
			if err != nil {
				return err
			}
			go p.respond(conn)
		}
	case "UDP":
		conn, err := net.ListenPacket("udp", address)
		if err != nil {
			return err
		}
		for buffer := make([]byte, 1024); ; {
			_, from, err := conn.ReadFrom(buffer)
			if err != nil {
				return err
			}
			// Ignore write errors: the client may already have closed its socket.
			_, _ = conn.WriteTo([]byte(p.response), from)
		}
	default:
		return p.serveRawSCTP()
	}
}

// respond replies to one HTTP request with p.response, as Kubernetes' agnhost does. It avoids net/http, whose package
// initialization would slow down every run of "agnhost connect".
func (p servedPort) respond(conn net.Conn) {
	defer conn.Close()
	for request := bufio.NewReader(conn); ; {
		line, err := request.ReadString('\n')
		if err != nil {
			return
		}
		if strings.TrimSpace(line) == "" {
			fmt.Fprintf(conn, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s", len(p.response), p.response)
			return
		}
	}
}

// serveRawSCTP replies to every SCTP INIT for the port, over IPv4 and IPv6 raw sockets.
func (p servedPort) serveRawSCTP() error {
	errs := make(chan error, 2)
	for _, network := range []string{"ip4:132", "ip6:132"} {
		go func() { errs <- replyToSCTPInits(network, p.number) }()
	}
	return errors.Join(<-errs, <-errs)
}

func replyToSCTPInits(network string, port uint16) error {
	conn, err := net.ListenPacket(network, "")
	if err != nil {
		return err
	}
	return sctp.Serve(conn, port)
}
