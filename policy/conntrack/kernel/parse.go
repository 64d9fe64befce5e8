package kernel

import (
	"github.com/vishvananda/netlink/nl"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/policy/conntrack"
)

// parse decodes a ctnetlink message. It returns the connection, a function that builds the entry's key, and whether the
// message was valid.
func parse(msg []byte) (conntrack.Connection, func() conntrack.EntryKey, bool) {
	if len(msg) < nfnetlink.HeaderLen {
		return conntrack.Connection{}, nil, false
	}
	body := msg[nfnetlink.HeaderLen:]
	e := nfnetlink.ParseEntry(body)
	c := conntrack.Connection{
		ClientIP: e.Original.Source.Addr(), ServerIP: e.Reply.Source.Addr(), SeenReply: e.SeenReply, Timeout: e.Timeout, Offloaded: e.Offloaded,
		Class: conntrack.TimeoutClass{Protocol: e.Original.Protocol, State: e.TCPState, SeenReply: e.SeenReply},

		TranslatedSource: e.Reply.Destination.Addr(), Client: e.Original.Source, Dialed: e.Original.Destination,
		Server: e.Reply.Source, TranslatedClient: e.Reply.Destination,

		ClientClosedFirst: e.TCPFlags[0]&nfnetlink.TCPClosedFirst != 0,
		ServerClosedFirst: e.TCPFlags[1]&nfnetlink.TCPClosedFirst != 0,
		Unacknowledged:    (e.TCPFlags[0]|e.TCPFlags[1])&nfnetlink.TCPUnacknowledged != 0,
	}
	if e.Original.Destination != e.Reply.Source {
		c.RedirectedFrom = e.Original.Destination
	}
	return c, func() conntrack.EntryKey { return entryKey(msg[0], body) }, e.Valid()
}

// entryKey returns the key that identifies an entry in later requests: its original tuple, zone and ID attributes.
func entryKey(family uint8, body []byte) conntrack.EntryKey {
	var attrs []byte
	for a := range nfnetlink.Attributes(body).All() {
		if a.Type == nl.CTA_TUPLE_ORIG || a.Type == nl.CTA_ZONE || a.Type == nl.CTA_ID {
			attrs = append(attrs, a.Raw...)
		}
	}
	return conntrack.EntryKey{Family: family, Attributes: string(attrs)}
}
