package nodefirewall

import (
	"time"

	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/sim"
)

// Simulate reports whether a table accepts the first packet of c.
func Simulate(table sim.Table, c Connection, now time.Time) (bool, error) {
	const flagSYN, echoRequest, echoRequest6 = 2, 8, 128
	p := sim.Packet{
		In: "underlay", Source: c.Client, Destination: c.Server.Addr(), Protocol: uint8(c.Protocol), Now: now,
		Ports: &sim.Ports{Destination: c.Server.Port()}, TCPFlags: flagSYN, ICMPType: echoRequest,
		Conn: sim.Conn{
			State: ruleset.StateNew, ClientIP: c.Client, ServerIP: c.Server.Addr(),
			Dialed: c.Dialed.Addr(), DialedPort: c.Dialed.Port(), HasDNAT: c.Dialed != c.Server,
		},
	}
	if c.Client.Is6() {
		p.ICMPType = echoRequest6
	}
	hook := "input"
	if p.Conn.HasDNAT {
		hook = "forward"
	}
	result, err := sim.EvaluateHook(table, hook, p)
	return !result.Dropped, err
}
