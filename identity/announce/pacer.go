package announce

import "time"

const (
	// timePerPacket is how long a busy wireguard-go is assumed to take for one packet.
	timePerPacket = 200 * time.Microsecond
	// maxBacklog is a quarter of the queue of wireguard-go's TUN device.
	maxBacklog = 512 * timePerPacket
)

// pacer omits retransmissions during a burst of announcements. Each transmission is one packet per node, so a burst in
// a large cluster would overflow the queue that the announcements share with the pods' traffic. An announcement's first
// and last transmissions are never omitted or delayed.
type pacer struct {
	drainedAt time.Time // estimate of when the packets sent so far have left the queue
}

// takeDue removes the due transmissions from the announcements, and returns the packets to send to each peer.
func (p *pacer) takeDue(announcements []outgoingAnnouncement, peers int, now time.Time) (packets [][]byte) {
	backlog := max(0, p.drainedAt.Sub(now))
	for i := range announcements {
		h := &announcements[i]
		if h.nextSendTime().After(now) {
			continue
		}
		isFirst := h.remainingSends[0] == 0
		for len(h.remainingSends) > 0 && !h.nextSendTime().After(now) {
			h.remainingSends = h.remainingSends[1:]
		}
		isLast := len(h.remainingSends) == 0
		if isFirst || isLast || backlog < maxBacklog {
			packets = append(packets, h.packet)
			backlog += time.Duration(peers) * timePerPacket
		}
	}
	p.drainedAt = now.Add(backlog)
	return packets
}
