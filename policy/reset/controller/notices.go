package controller

import (
	"net/netip"

	"github.com/kithnet/kith/internal/peermessage"
	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/reset"
)

const (
	// noticeOnlyAttempts is the number of attempts that leave an end to its node. Later ones also probe it, because
	// that node's agent may be down.
	noticeOnlyAttempts = 2
	maxQueuedMessages  = 512
)

// Peer is the node that has sent a message.
type Peer struct {
	Name     string
	PodCIDRs []netip.Prefix
}

type message struct {
	from    Peer
	kind    peermessage.Kind
	notices []reset.Notice
}

// Receive handles the messages ResetNotice and ResetReceipt. It never blocks. The peer repeats a notice that is
// dropped.
func (s *Sender) Receive(from Peer, kind peermessage.Kind, body []byte) {
	select {
	case s.messages <- message{from, kind, reset.DecodeNotices(body)}:
	default:
	}
}

// sendNotices notifies the nodes that are closer to the jobs' ends, and returns the jobs that this node must probe.
func (s *Sender) sendNotices(jobs []*job) (direct []*job) {
	byNode := map[string][]reset.Notice{}
	for _, j := range jobs {
		if j.notifiedNode = s.NextNode(j.Remote.Addr(), j.Local.Addr()); j.notifiedNode != "" {
			byNode[j.notifiedNode] = append(byNode[j.notifiedNode], j.Notice)
		}
		if j.notifiedNode == "" || j.attempts > noticeOnlyAttempts {
			direct = append(direct, j)
		}
	}
	for node, notices := range byNode {
		s.send(node, peermessage.ResetNotice, notices)
	}
	return direct
}

func (s *Sender) send(node string, kind peermessage.Kind, notices []reset.Notice) {
	for _, body := range reset.EncodeNotices(notices) {
		s.SendToNode(node, kind.Encode(body))
	}
}

func (s *Sender) onMessage(m message) {
	if m.kind == peermessage.ResetReceipt {
		for _, n := range m.notices {
			if j := s.queue.jobs[n.Socket]; j != nil && j.notifiedNode == m.from.Name {
				s.finish(j)
			}
		}
		return
	}
	s.pods = s.podsByIP()
	var accepted []reset.Notice
	for _, n := range m.notices {
		// A node can end only the connections of its own IPs, for which it could also forge a RST.
		if supernet.AnyContains(m.from.PodCIDRs, n.Remote.Addr()) && s.accept(n) {
			accepted = append(accepted, n)
		}
	}
	s.send(m.from.Name, peermessage.ResetReceipt, accepted)
}

// accept queues the end of a notice, with the addresses that it has on the other side of this node's NAT.
func (s *Sender) accept(n reset.Notice) bool {
	entry, name, err := s.Conntrack.FindTCP(n.Remote, n.Local)
	s.noteError(err)
	if name == (conntrack.EntryKey{}) {
		return s.pods[n.Local.Addr()] != nil && s.enqueue(&job{Notice: n})
	}
	if senderIsClient := entry.Client == n.Remote && entry.Dialed == n.Local; senderIsClient {
		n.End = reset.ServerEnd(entry)
	} else {
		n.End = reset.ClientEnd(entry)
	}
	_, err = s.Conntrack.Delete([]conntrack.EntryKey{name})
	s.noteError(err)
	return err == nil && s.enqueue(&job{Notice: n})
}
