package tcpprobe

import (
	"net/netip"
	"testing"

	"golang.org/x/net/bpf"
)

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
			vm, err := bpf.NewVM(answerFilter(all))
			if err != nil {
				t.Fatal(err)
			}
			passes := func(c Connection, dataLen int) bool {
				n, _ := vm.Run(append(segment{from: c.Local, to: c.Remote, flags: flagACK}.packet(), make([]byte, dataLen)...))
				return n > 0
			}
			for _, c := range all {
				if !passes(c, 0) || passes(c, 1000) {
					t.Fatalf("%+v: %v: passes the answer: %t, and data: %t, want only the answer", size, c, passes(c, 0), passes(c, 1000))
				}
			}
			other := Connection{netip.AddrPortFrom(client.Next(), 9), server}
			if got, want := passes(other, 0), size.hosts > maxFilterKeys; got != want {
				t.Errorf("%+v: passes another connection: got %t, want %t", size, got, want)
			}
		}
	}
}
