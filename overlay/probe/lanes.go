package probe

import (
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/overlay/path"
)

const (
	// maxMessageHalf is the size limit of each half of a message. A message is split into two packets, because a
	// preshared key request does not fit in one packet on a relayed path.
	maxMessageHalf    = 1024
	maxQueuedMessages = 64
)

// EnableLanes enables lane checks and SendOnLane on the named WireGuard devices. Call it once, before Run.
func (p *Prober) EnableLanes(devices [path.Lanes]string) (err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lanes, err = openLaneSocket(devices)
	return err
}

// SendOnLane sends a message of up to 2 KiB to a node's Prober on the given lane. The message may be lost.
func (p *Prober) SendOnLane(node string, lane int, message []byte) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastMessageNumber++
	half := len(message) / 2
	p.sendPacketOnLane(node, lane, append(packet{kindMessageHead, p.lastMessageNumber}.encode(0), message[:half]...))
	p.sendPacketOnLane(node, lane, append(packet{kindMessageTail, p.lastMessageNumber}.encode(0), message[half:]...))
}

// Received delivers the messages that other nodes sent with SendOnLane.
func (p *Prober) Received() <-chan []byte { return p.messages }

func (p *Prober) sendPacketOnLane(node string, lane int, payload []byte) {
	to, known := p.ipByNode[node]
	i := slices.IndexFunc(p.localIPs, func(own netip.Addr) bool { return own.Is4() == to.Is4() })
	if p.lanes != nil && known && i >= 0 {
		p.lanes.send(lane, netip.AddrPortFrom(p.localIPs[i], p.port), netip.AddrPortFrom(to, p.port), payload)
	}
}

func (p *Prober) sendLaneProbe(probe path.Probe, lane int) {
	kind := kindRequest
	if probe.Unprotected {
		kind = kindUnprotectedRequest
	}
	p.sendPacketOnLane(probe.Node, lane, packet{kind, probe.Number}.encode(0))
}

func (p *Prober) respondOnLanes(node string, number uint64) {
	for _, lane := range p.table.RecordLaneProbe(time.Now(), node, number) {
		p.sendPacketOnLane(node, lane, packet{kindResponseOnLane0 + packetKind(lane), number}.encode(0))
	}
}

// messageHead is the first half of a message whose second half has not arrived yet.
type messageHead struct {
	number  uint64
	payload []byte
}

// completeMessage queues a message if its first half has arrived and the queue has room.
func (p *Prober) completeMessage(node string, number uint64, tail []byte) {
	head, ok := p.messageHeads[node]
	delete(p.messageHeads, node)
	if !ok || head.number != number {
		return
	}
	select {
	case p.messages <- append(head.payload, tail...):
	default:
	}
}
