package kernel

import (
	"github.com/vishvananda/netlink/nl"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/policy/conntrack"
)

// parse decodes a ctnetlink message. It returns the connection, a function that builds the entry's key, and whether the
// message was valid.
func parse(msg []byte) (conntrack.Connection, func() conntrack.Name, bool) {
	if len(msg) < nfnetlink.HeaderLen {
		return conntrack.Connection{}, nil, false
	}
	body := msg[nfnetlink.HeaderLen:]
	e := nfnetlink.ParseEntry(body)
	c := conntrack.Connection{
		Opener: e.Original.Source.Addr(), Answerer: e.Reply.Source.Addr(), Answered: e.SeenReply, Rest: e.Timeout, Offloaded: e.Offloaded,
		Class: conntrack.Class{Protocol: e.Original.Protocol, State: e.TCPState, Answered: e.SeenReply},

		TranslatedSource: e.Reply.Destination.Addr(), Client: e.Original.Source, Dialed: e.Original.Destination,
		Server: e.Reply.Source, SeenClient: e.Reply.Destination,

		ClientClosedFirst: e.TCPFlags[0]&nfnetlink.TCPClosedFirst != 0,
		ServerClosedFirst: e.TCPFlags[1]&nfnetlink.TCPClosedFirst != 0,
		Unacknowledged:    (e.TCPFlags[0]|e.TCPFlags[1])&nfnetlink.TCPUnacknowledged != 0,
	}
	if e.Original.Destination != e.Reply.Source {
		c.RedirectedFrom = e.Original.Destination
	}
	return c, func() conntrack.Name { return entryKey(msg[0], body) }, e.Valid()
}

// entryKey returns the key that identifies an entry in later requests: its original tuple, zone and ID attributes.
func entryKey(family uint8, body []byte) conntrack.Name {
	var attrs []byte
	for a := range nfnetlink.Attributes(body).All() {
		if a.Type == nl.CTA_TUPLE_ORIG || a.Type == nl.CTA_ZONE || a.Type == nl.CTA_ID {
			attrs = append(attrs, a.Raw...)
		}
	}
	return conntrack.Name{Family: family, Attributes: string(attrs)}
}
