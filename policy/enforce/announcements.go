package enforce

import (
	"sync"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile"
)

// maxAnnouncementsPerNode limits the queued pod IP announcements from one node.
const maxAnnouncementsPerNode = 512

// announcementQueue buffers other nodes' announcements of pod IPs. It occupies at most one slot in the enforcer's
// update queue, and limits each sender separately, so a flooding node can neither fill the enforcer's queue nor
// displace other nodes' announcements.
type announcementQueue struct {
	enforcer *Enforcer

	mu         sync.Mutex
	pending    map[string][]identity.Announcement // keyed by the name of the announcing node
	lastExpiry time.Time                          // expiry of the most recent announcement
}

func newAnnouncementQueue(e *Enforcer) *announcementQueue {
	return &announcementQueue{enforcer: e, pending: map[string][]identity.Announcement{}}
}

func (h *announcementQueue) add(announcement identity.Announcement) {
	if h.enqueue(announcement) {
		h.enforcer.Update(h.applyPending)
	}
}

// enqueue stores an announcement, and reports whether the caller must schedule an update because none is pending.
func (h *announcementQueue) enqueue(announcement identity.Announcement) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	first := len(h.pending) == 0
	if queued := h.pending[announcement.Node]; len(queued) < maxAnnouncementsPerNode {
		h.pending[announcement.Node] = append(queued, announcement)
	}
	h.lastExpiry = announcement.Expires
	return first
}

func (h *announcementQueue) applyPending(c *compile.Compiler) {
	h.mu.Lock()
	waiting := h.pending
	h.pending = map[string][]identity.Announcement{}
	h.mu.Unlock()
	for _, announcements := range waiting {
		for _, announcement := range announcements {
			c.PutAnnouncement(announcement)
		}
	}
}

// ExpireAnnouncements removes the announcements of pod IPs that have expired. It keeps the announcements that the pod
// watch, which was last known to be current at podsAsOf, may not have caught up with.
func (in *Input) ExpireAnnouncements(now, podsAsOf time.Time) {
	in.announcements.dropExpired(now, podsAsOf)
}

// dropExpired queues an update that removes expired announcements from the compiler. It does nothing if all
// announcements were already removed.
func (h *announcementQueue) dropExpired(now, podsAsOf time.Time) {
	h.mu.Lock()
	none := h.lastExpiry.IsZero()
	if h.lastExpiry.Before(podsAsOf) {
		h.lastExpiry = time.Time{}
	}
	h.mu.Unlock()
	if !none {
		h.enforcer.Update(func(c *compile.Compiler) { c.ExpireAnnouncements(now, podsAsOf) })
	}
}
