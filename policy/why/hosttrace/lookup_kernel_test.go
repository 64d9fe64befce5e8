//go:build kernel

package hosttrace

import (
	"encoding/binary"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/fstest"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
)

// answerQueries returns the response of the test zone to a query. client.test resolves to the client's IPv4 address.
func answerQueries(t *testing.T, query []byte, client net.Addr) []byte {
	var m dnsmessage.Message
	if err := m.Unpack(query); err != nil {
		t.Error(err)
		return nil
	}
	m.Response = true
	name := m.Questions[0].Name
	add := func(body dnsmessage.ResourceBody) {
		m.Answers = append(m.Answers, dnsmessage.Resource{Header: dnsmessage.ResourceHeader{Name: name, Class: dnsmessage.ClassINET}, Body: body})
	}
	switch name.String() {
	case "client.test.":
		add(&dnsmessage.AResource{A: netip.MustParseAddrPort(client.String()).Addr().As4()})
	case "www.shop.test.":
		target := dnsmessage.MustNewName("CDN.test.")
		add(&dnsmessage.CNAMEResource{CNAME: target})
		name = target
		add(&dnsmessage.AResource{A: [4]byte{192, 0, 2, 2}})
		add(&dnsmessage.AResource{A: [4]byte{192, 0, 2, 1}})
		add(&dnsmessage.AAAAResource{AAAA: netip.MustParseAddr("2001:db8::1").As16()})
	case "large.test.":
		if m.Truncated = client.Network() == "udp" && len(m.Additionals) == 0; !m.Truncated {
			add(&dnsmessage.AResource{A: [4]byte{192, 0, 2, 3}})
		}
	case "broken.test.":
		m.RCode = dnsmessage.RCodeServerFailure
	default:
		m.RCode = dnsmessage.RCodeNameError
	}
	response, err := m.Pack()
	if err != nil {
		t.Error(err)
	}
	return response
}

// serveTestZone serves UDP on both IPs of the test node, and TCP only on its IPv4 address. It fails the test if the pod
// sends a query from a socket that sockets does not list.
func serveTestZone(t *testing.T, sockets *ProbeSockets) {
	handle := func(query []byte, client net.Addr) []byte {
		if from := netip.MustParseAddrPort(client.String()); from.Addr().As16()[15] == 2 && !sockets.AwaitsResponse(from) {
			t.Errorf("got a query from %s, want only registered sockets", from)
		}
		return answerQueries(t, query, client)
	}
	for _, address := range []string{"10.1.0.1:53", "[fd00::1]:53"} {
		udp, err := net.ListenPacket("udp", address)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { udp.Close() })
		go func() {
			b := make([]byte, 512)
			for n, from, err := udp.ReadFrom(b); err == nil; n, from, err = udp.ReadFrom(b) {
				_, _ = udp.WriteTo([]byte("not a response"), from)
				_, _ = udp.WriteTo(handle(b[:n], from), from)
			}
		}()
	}
	tcp, err := net.Listen("tcp", "10.1.0.1:53")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { tcp.Close() })
	go func() {
		b := make([]byte, 512)
		for c, err := tcp.Accept(); err == nil; c, err = tcp.Accept() {
			n, _ := readLengthPrefixed(c, b)
			response := handle(b[:n], c.RemoteAddr())
			_, _ = c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(response))), response...))
			c.Close()
		}
	}()
}

func TestLookupResolvesFromTheSourcesNetworkNamespace(t *testing.T) {
	const pod, node = "10.1.0.2", "10.1.0.1"
	runInTestNode(t, "ip neighbour add 10.1.0.77 lladdr 02:00:00:00:00:77 dev eth0", func(n Node) {
		r := Resolver{Node: n, Trusts: netip.Addr.Is4}
		serveTestZone(t, n.Sockets)
		const usual, udpOnly = "nameserver 10.1.0.1", "nameserver fd00::1"
		for _, tt := range []struct{ sources, name, conf, want string }{
			{pod, "client.test", usual, "resolved name server 10.1.0.1 [10.1.0.2]"},
			{node, "client.test", usual, "resolved name server 10.1.0.1 [10.1.0.1]"},
			{pod, "www.shop", usual, "[192.0.2.1 192.0.2.2] [www.shop.test cdn.test] [www.shop www.shop.test]"},
			{pod + " fd00::2", "www.shop", usual, "[192.0.2.1 192.0.2.2 2001:db8::1]"},
			{"fd00::2", "www.shop.test", udpOnly, "[2001:db8::1] [www.shop.test cdn.test] [www.shop.test] fd00::1 false true"},
			{"fd00::2", "client.test", usual, "notFound name server 10.1.0.1 reports that the name has no IPv6 address"},
			{pod, "hosts.test", usual, "notFound name server 10.1.0.1 reports that the name does not exist"},
			{node, "hosts.test", usual, "resolved the node's /etc/hosts [192.0.2.8]"},
			{pod, "broken.test", usual, "serverError name server 10.1.0.1 responds with SERVFAIL for broken.test"},
			{pod, "large.test", usual, "[192.0.2.3] [large.test] [large.test] 10.1.0.1 true false"},
			{pod, "large.test", udpOnly, "unanswered name server fd00::1 does not respond over TCP, and its UDP response is truncated"},
			{pod, "large.test", udpOnly + "\noptions edns0", "[192.0.2.3]"},
			{pod, "client.test", "nameserver 10.1.0.2\n" + usual, "resolved name server 10.1.0.1"},
			{pod, "client.test", "nameserver 10.1.0.77\noptions timeout:1", "unanswered name server 10.1.0.77 does not respond [] [] [client.test]"},
			{pod, "a..test", usual, "not a valid domain name"},
			{"10.1.0.9", "client.test", usual, "belongs neither"},
		} {
			r.Etc = fstest.MapFS{
				"resolv.conf": {Data: []byte("search test\noptions timeout:30\n" + tt.conf)},
				"hosts":       {Data: []byte("192.0.2.8 other hosts.test\n2001:db8::8 hosts.test")},
			}
			l := agentapi.Lookup{Name: tt.name, Sources: kithtest.Addrs(strings.Fields(tt.sources)...)}
			if got := fmt.Sprint(r.lookUp(t.Context(), l)); !strings.Contains(got, tt.want) {
				t.Errorf("%s from %s with %q: got %s, want %s", tt.name, tt.sources, tt.conf, got, tt.want)
			}
		}
	})
}
