package tcpprobe

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"testing"

	"golang.org/x/net/bpf"
)

// filterOf returns a function that reports whether the connections' Filter passes a segment.
func filterOf(t *testing.T, all []Connection) func(c Connection, dataLen int) bool {
	var f Filter
	for _, c := range all {
		f.Add(c)
	}
	program := f.program()
	if got, limit := len(program), 300; got > limit {
		t.Fatalf("got %d instructions, want at most %d", got, limit)
	}
	vm, err := bpf.NewVM(program)
	if err != nil {
		t.Fatal(err)
	}
	return func(c Connection, dataLen int) bool {
		n, _ := vm.Run(append(segment{from: c.Local, to: c.Remote, flags: flagACK}.packet(), make([]byte, dataLen)...))
		return n > 0
	}
}

func TestFilterOfManyConnectionsComparesEachField(t *testing.T) {
	for _, prefix := range []string{"", "fd00::"} {
		at := func(ip string, port int) netip.AddrPort {
			return netip.AddrPortFrom(netip.MustParseAddr(prefix+ip), uint16(port))
		}
		random := rand.New(rand.NewPCG(1, 2))
		var all []Connection
		for range 5000 {
			client := fmt.Sprintf("%d.0.%d.%d", 10+190*random.IntN(2), random.IntN(256), random.IntN(256))
			all = append(all, Connection{at(client, 32768+random.IntN(28000)), at("10.244.1.5", 80)})
		}
		passes := filterOf(t, all)
		for _, c := range all {
			if !passes(c, 0) {
				t.Fatalf("drops the answer of %v", c)
			}
		}
		client, server := all[0].Local, all[0].Remote
		for _, other := range []Connection{
			{client, at("10.244.1.4", 80)}, {client, at("10.244.1.5", 81)},
			{at("100.0.0.1", int(client.Port())), server}, {netip.AddrPortFrom(client.Addr(), 443), server},
		} {
			if passes(other, 0) {
				t.Errorf("passes %v, which is not selected", other)
			}
		}
	}
}

func TestFilterPassesAnswersAndDropsOtherTraffic(t *testing.T) {
	for _, first := range []string{"10.244.1.1", "fd00::1"} {
		for _, size := range []struct{ hosts, ports int }{{1, 1}, {1, maxFilterKeys}, {maxFilterKeys, 3}, {maxFilterKeys + 1, 3}} {
			var all []Connection
			server := netip.AddrPortFrom(netip.MustParseAddr(first), 80)
			client := server.Addr()
			for range size.hosts {
				client = client.Next()
				for range size.ports {
					all = append(all, Connection{netip.AddrPortFrom(client, uint16(1024+len(all))), server})
				}
			}
			passes := filterOf(t, all)
			for _, c := range all {
				if !passes(c, 0) || passes(c, 1000) {
					t.Fatalf("%+v: %v: passes the answer: %t, and data: %t, want only the answer", size, c, passes(c, 0), passes(c, 1000))
				}
			}
			other := Connection{netip.AddrPortFrom(client.Next(), 9), server}
			if passes(other, 0) {
				t.Errorf("%+v: passes another connection", size)
			}
		}
	}
}
