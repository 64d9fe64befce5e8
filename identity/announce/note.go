package announce

import (
	"errors"
	"net/netip"
	"slices"
)

// noteMagic begins what is for one node, and is no hint.
const noteMagic = "khn1"

// maxNote is how long a note may be.
const maxNote = maxLength - len(noteMagic)

// Tell sends a note to the node that has a pod's address, once. Nobody learns whether it arrives.
func (a *Announcer) Tell(pod netip.Addr, note []byte) error {
	if len(note) > maxNote {
		return errors.New("the message is too long")
	}
	a.mu.Lock()
	sockets, nodes := a.sockets, a.nodes
	a.mu.Unlock()
	i := slices.IndexFunc(nodes, func(n Node) bool { return n.gives([]netip.Addr{pod}) })
	if i < 0 {
		return errors.New("no node has the address")
	}
	s, to, ok := way(sockets, nodes[i])
	if !ok {
		return errors.New("no route to the node")
	}
	s.send(append([]byte(noteMagic), note...), netip.AddrPortFrom(to, a.port))
	return nil
}
