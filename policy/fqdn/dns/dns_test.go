package dns

import (
	"encoding/hex"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"golang.org/x/net/dns/dnsmessage"

	"github.com/kithnet/kith/policy"
)

func addrRecord(name, address string, ttl uint32) dnsmessage.Resource {
	addr := netip.MustParseAddr(address)
	var body dnsmessage.ResourceBody = &dnsmessage.AAAAResource{AAAA: addr.As16()}
	if addr.Is4() {
		body = &dnsmessage.AResource{A: addr.As4()}
	}
	return newResource(name, ttl, body)
}

func cnameRecord(name, target string, ttl uint32) dnsmessage.Resource {
	return newResource(name, ttl, &dnsmessage.CNAMEResource{CNAME: dnsmessage.MustNewName(target)})
}

func newResource(name string, ttl uint32, body dnsmessage.ResourceBody) dnsmessage.Resource {
	return dnsmessage.Resource{Header: dnsmessage.ResourceHeader{Name: dnsmessage.MustNewName(name), Class: dnsmessage.ClassINET, TTL: ttl}, Body: body}
}

func newResponse(question string, answers ...dnsmessage.Resource) dnsmessage.Message {
	return dnsmessage.Message{
		Header:    dnsmessage.Header{Response: true},
		Questions: []dnsmessage.Question{{Name: dnsmessage.MustNewName(question), Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET}},
		Answers:   answers,
	}
}

func mustPack(t testing.TB, m dnsmessage.Message) []byte {
	t.Helper()
	b, err := m.Pack()
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestResponseParsingReturnsOnlyAddressesOfQueriedName(t *testing.T) {
	const www, real = policy.Domain("www.example.com"), policy.Domain("real.example.net")
	four, six := netip.MustParseAddr("203.0.113.7"), netip.MustParseAddr("2001:db8::7")
	query, failed := newResponse("www.example.com.", addrRecord("www.example.com.", "203.0.113.7", 30)), newResponse("www.example.com.", addrRecord("www.example.com.", "203.0.113.7", 30))
	query.Response, failed.RCode = false, dnsmessage.RCodeNameError
	long := []dnsmessage.Resource{addrRecord("z.example.", "203.0.113.7", 1)}
	for i := range 20 {
		next := string(rune('a'+i+1)) + ".example."
		if i == 19 {
			next = "z.example."
		}
		long = append(long, cnameRecord(string(rune('a'+i))+".example.", next, 1))
	}
	for name, tt := range map[string]struct {
		message dnsmessage.Message
		want    []Record
	}{
		"an address":                  {newResponse("www.example.com.", addrRecord("www.example.com.", "203.0.113.7", 30)), []Record{{www, four, 30 * time.Second}}},
		"upper case":                  {newResponse("WWW.Example.com.", addrRecord("www.EXAMPLE.com.", "2001:db8::7", 0)), []Record{{www, six, 0}}},
		"CNAME":                       {newResponse("www.example.com.", cnameRecord("www.example.com.", "real.example.net.", 5), addrRecord("real.example.net.", "203.0.113.7", 30)), []Record{{www, four, 5 * time.Second}, {real, four, 5 * time.Second}}},
		"address before its CNAME":    {newResponse("www.example.com.", addrRecord("real.example.net.", "203.0.113.7", 3), cnameRecord("www.example.com.", "real.example.net.", 5)), []Record{{www, four, 3 * time.Second}, {real, four, 3 * time.Second}}},
		"record for another name":     {newResponse("www.example.com.", addrRecord("bank.example.", "203.0.113.7", 30)), nil},
		"CNAME without an address":    {newResponse("www.example.com.", cnameRecord("www.example.com.", "real.example.net.", 5)), nil},
		"CNAME loop":                  {newResponse("www.example.com.", cnameRecord("www.example.com.", "www.example.com.", 5)), nil},
		"CNAME chain too long":        {newResponse("a.example.", long...), nil},
		"query instead of a response": {query, nil},
		"no such name":                {failed, nil},
		"link-local, loopback and mapped addresses": {newResponse("www.example.com.", addrRecord("www.example.com.", "169.254.169.254", 1), addrRecord("www.example.com.", "127.0.0.1", 1), addrRecord("www.example.com.", "::ffff:1.2.3.4", 1), addrRecord("www.example.com.", "fe80::1", 1)), nil},
		"another kind of record":                    {newResponse("www.example.com.", newResource("www.example.com.", 1, &dnsmessage.TXTResource{TXT: []string{"x"}}), addrRecord("www.example.com.", "203.0.113.7", 30)), []Record{{www, four, 30 * time.Second}}},
	} {
		t.Run(name, func(t *testing.T) {
			got, err := ParseResponse(mustPack(t, tt.message))
			if d := cmp.Diff(tt.want, got, cmp.Comparer(func(a, b netip.Addr) bool { return a == b })); d != "" || err != nil {
				t.Errorf("%v (-want +got)\n%s", err, d)
			}
		})
	}
}

// buildIPPacket returns an IP packet with minimal headers that carries payload from port 53, over UDP or TCP.
func buildIPPacket(source, destination string, protocol byte, payload []byte) []byte {
	from, to := netip.MustParseAddr(source), netip.MustParseAddr(destination)
	transport := append([]byte{0, 53, 0x9c, 0x40, byte((8 + len(payload)) >> 8), byte(8 + len(payload)), 0xbe, 0xef}, payload...)
	if protocol == protocolTCP {
		transport = append(append([]byte{0, 53, 0x9c, 0x40}, make([]byte, 16)...), payload...)
		transport[12] = 5 << 4
	}
	if from.Is4() {
		n := 20 + len(transport)
		ip := append([]byte{0x45, 0, byte(n >> 8), byte(n), 0, 0, 0x40, 0, 64, protocol, 0, 0}, append(from.AsSlice(), to.AsSlice()...)...)
		return append(ip, transport...)
	}
	ip := append([]byte{0x60, 0, 0, 0, byte(len(transport) >> 8), byte(len(transport)), protocol, 64}, append(from.AsSlice(), to.AsSlice()...)...)
	return append(ip, transport...)
}

func TestOnlyCompleteDNSMessagesAreExtractedFromPacket(t *testing.T) {
	for name, tt := range map[string]struct {
		packet []byte
		want   string
	}{
		"UDP":                            {buildIPPacket("10.96.0.10", "10.244.1.5", protocolUDP, []byte("message")), "10.244.1.5 message"},
		"UDP, IPv6":                      {buildIPPacket("fd00:96::a", "fd00:1::5", protocolUDP, []byte("message")), "fd00:1::5 message"},
		"TCP, two messages":              {buildIPPacket("10.96.0.10", "10.244.1.5", protocolTCP, []byte("\x00\x03one\x00\x03two")), "10.244.1.5 one two"},
		"TCP, incomplete second message": {buildIPPacket("fd00:96::a", "fd00:1::5", protocolTCP, []byte("\x00\x03one\x00\x09two")), "fd00:1::5 one"},
		"TCP, no data":                   {buildIPPacket("10.96.0.10", "10.244.1.5", protocolTCP, nil), "10.244.1.5"},
		"neither TCP nor UDP":            {buildIPPacket("10.96.0.10", "10.244.1.5", 132, nil), "error"},
		"truncated":                      {buildIPPacket("10.96.0.10", "10.244.1.5", protocolUDP, []byte("message"))[:30], "error"},
		"empty packet":                   {nil, "error"},
	} {
		t.Run(name, func(t *testing.T) {
			to, messages, err := ExtractMessages(tt.packet)
			got := to.String()
			for _, m := range messages {
				got += " " + string(m)
			}
			if err != nil {
				got = "error"
			}
			if got != tt.want {
				t.Errorf("got %s, want %s", got, tt.want)
			}
		})
	}
}

// TestUDPChecksumMatchesReferenceValues compares the checksums that SetUDPChecksum computes with independently computed
// values.
func TestUDPChecksumMatchesReferenceValues(t *testing.T) {
	for name, tt := range map[string]struct{ packet, want string }{
		"IPv4": {hex.EncodeToString(buildIPPacket("10.0.0.1", "10.0.0.2", protocolUDP, []byte("abc"))), "8afd"},
		"IPv6": {hex.EncodeToString(buildIPPacket("fd00::1", "fd00::2", protocolUDP, []byte("abcd"))), "a495"},
	} {
		t.Run(name, func(t *testing.T) {
			b, _ := hex.DecodeString(tt.packet)
			SetUDPChecksum(b)
			if s, _ := parseIPPacket(b); !strings.EqualFold(hex.EncodeToString(s.transport[6:8]), tt.want) {
				t.Errorf("sum %x, want %s", s.transport[6:8], tt.want)
			}
		})
	}
}

// FuzzRead checks that no input causes a panic, and that ParseResponse returns only canonical names and allowable
// addresses.
//
//kith:network
func FuzzRead(f *testing.F) {
	f.Add(mustPack(f, newResponse("www.example.com.", cnameRecord("www.example.com.", "b.example.", 5), addrRecord("b.example.", "203.0.113.7", 30))))
	f.Add(buildIPPacket("fd00:96::a", "fd00:1::5", protocolTCP, []byte("\x00\x03one")))
	f.Fuzz(func(t *testing.T, b []byte) {
		records, _ := ParseResponse(b)
		for _, x := range records {
			if x.Name == "" || x.Name != policy.NormalizeDomain(string(x.Name)) || !isAllowableAddr(x.Address) || x.TTL < 0 {
				t.Errorf("Read returned the invalid record %+v", x)
			}
		}
		if _, messages, err := ExtractMessages(b); err == nil {
			for _, m := range messages {
				_, _ = ParseResponse(m)
			}
		}
		SetUDPChecksum(b)
		_, _, _ = PacketIPs(b)
	})
}
