package announce

import (
	"errors"
	"net/netip"
	"slices"
)

// messageMagic is the prefix that distinguishes an opaque message from an announcement.
const messageMagic = "khn1"

// maxMessageBytes is the size limit of a message's payload.
const maxMessageBytes = maxPacketLength - len(messageMagic)

var errMessageTooLong = errors.New("the message is too long")

// Broadcast sends a message to every node that is not skipped. It is sent once, and is not acknowledged.
func (a *Announcer) Broadcast(message []byte) error {
	if len(message) > maxMessageBytes {
		return errMessageTooLong
	}
	a.sendToAllNodes([][]byte{append([]byte(messageMagic), message...)})
	return nil
}

// Send sends a message to the node whose pod CIDRs contain the given pod IP. It is sent once, and is not acknowledged.
func (a *Announcer) Send(pod netip.Addr, message []byte) error {
	if len(message) > maxMessageBytes {
		return errMessageTooLong
	}
	a.mu.Lock()
	sockets, nodes := a.sockets, a.nodes
	a.mu.Unlock()
	i := slices.IndexFunc(nodes, func(n Node) bool { return n.podCIDRsContainAll([]netip.Addr{pod}) })
	if i < 0 {
		return errors.New("no node has the address")
	}
	s, to, ok := pickSocket(sockets, nodes[i])
	if !ok {
		return errors.New("no route to the node")
	}
	s.send(append([]byte(messageMagic), message...), netip.AddrPortFrom(to, a.port))
	return nil
}
