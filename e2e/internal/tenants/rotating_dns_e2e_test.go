//go:build e2e

package tenants

import (
	"fmt"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

// The names that serveRotatingDNS resolves. Both have an echo server on externalEchoPort.
const rotatingName, stableName = "s3.example.com", "db.example.com"

// serveRotatingDNS runs a name server on the external host, which answers each query for rotatingName with another IP.
// Each call of the returned function makes it use IPs that it has not used before. There are enough for two calls.
func serveRotatingDNS(t *testing.T) (useNewIPs func()) {
	t.Helper()
	const ipsPerPeriod, periods = 12, 3
	outside := shared.OutsideAddresses()[0]
	stable, rotating := outside.Next(), make([]netip.Addr, ipsPerPeriod*periods)
	addExternalAddress(t, stable)
	for i, address := 0, stable.Next(); i < len(rotating); i, address = i+1, address.Next() {
		rotating[i] = address
		addExternalAddress(t, address)
	}
	serveExternalEcho(t)
	var c *net.UDPConn
	fixture.Must(t, nsenter.Path(fmt.Sprintf("/proc/%d/ns/net", shared.Host.PID), func() (err error) {
		c, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(outside, 0)))
		return err
	}))
	t.Cleanup(func() { c.Close() })
	var period atomic.Int32
	go func() {
		for queries, buffer := 0, make([]byte, 1500); ; queries++ {
			n, client, err := c.ReadFromUDPAddrPort(buffer)
			if err != nil {
				return
			}
			addresses := map[string]netip.Addr{stableName + ".": stable, rotatingName + ".": rotating[int(period.Load())*ipsPerPeriod+queries%ipsPerPeriod]}
			if response, err := answerQuery(buffer[:n], addresses); err == nil {
				_, _ = c.WriteToUDPAddrPort(response, client)
			}
		}
	}()
	addDNSZones(t, fmt.Sprintf("example.com {\n    forward . %s\n}", c.LocalAddr()))
	return func() { period.Add(1) }
}

func answerQuery(query []byte, addresses map[string]netip.Addr) ([]byte, error) {
	var m dnsmessage.Message
	if err := m.Unpack(query); err != nil {
		return nil, err
	}
	m.Response, m.RecursionAvailable, m.Additionals = true, true, nil
	for _, q := range m.Questions {
		if address, exists := addresses[q.Name.String()]; exists && q.Type == dnsmessage.TypeA {
			header := dnsmessage.ResourceHeader{Name: q.Name, Class: dnsmessage.ClassINET, TTL: 5}
			m.Answers = append(m.Answers, dnsmessage.Resource{Header: header, Body: &dnsmessage.AResource{A: address.As4()}})
		}
	}
	return m.Pack()
}
