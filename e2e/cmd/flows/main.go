// Command flows generates traffic between test pods and reports the results.
//
//	flows serve ADDRESS          echo TCP data; print each new TCP or UDP source IP once
//	flows hold COUNT ADDRESS...  keep COUNT connections to each address busy
//	flows probe ADDRESS...       keep connecting and sending datagrams to each address
//	flows once ADDRESS...        send one datagram to each address, then connect to each, and exit
//	flows app ROLE=ADDRESS...    act as a workload; see runApplication
//	flows marker-serve PORT...   answer the requests of package marker
//	flows marker-exchange PATHS  send one such request on each path of a JSON list
//	flows marker-repeat PATHS    keep sending on each path
//
// hold and probe print their counters as one line of JSON every second, so the last line of a pod's log is its current
// state.
package main

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strconv"
	"sync"

	"github.com/kithnet/kith/e2e/internal/cleartext/marker"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "flows:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	if len(args) < 2 {
		return errors.New("usage: flows hold COUNT ADDRESS... | probe ADDRESS... | once ADDRESS... | app ROLE=ADDRESS... | serve ADDRESS" +
			" | marker-serve PORT... | marker-exchange PATHS | marker-repeat PATHS")
	}
	switch args[0] {
	case "serve":
		return serve(args[1])
	case "hold":
		count, err := strconv.Atoi(args[1])
		if err != nil {
			return err
		}
		return holdConnections(count, args[2:])
	case "probe":
		return probeAddresses(args[1:])
	case "app":
		return runApplication(args[1:])
	case "once":
		return connectOnce(args[1:])
	case "marker-serve":
		return marker.Serve(args[1:])
	case "marker-exchange":
		return runMarkerClient(marker.Exchange, args[1])
	case "marker-repeat":
		return runMarkerClient(marker.Repeat, args[1])
	}
	return fmt.Errorf("unknown command %q", args[0])
}

// serve runs a TCP echo server and a UDP sink, and prints "from IP" the first time it sees each source IP.
func serve(address string) error {
	var known sync.Map
	logSource := func(from string) {
		host, _, _ := net.SplitHostPort(from)
		if _, old := known.LoadOrStore(host, true); !old {
			fmt.Println("from", host)
		}
	}
	packets, err := net.ListenPacket("udp", address)
	if err != nil {
		return err
	}
	go func() {
		buf := make([]byte, 2048)
		for {
			if _, from, err := packets.ReadFrom(buf); err == nil {
				logSource(from.String())
			}
		}
	}()
	l, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	for {
		conn, err := l.Accept()
		if err != nil {
			return err
		}
		logSource(conn.RemoteAddr().String())
		go func() {
			defer conn.Close()
			io.Copy(conn, conn)
		}()
	}
}
