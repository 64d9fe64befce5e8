package enforce

import (
	"context"
	"log/slog"
	"net/netip"
	"time"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile"
)

// Announcer tells the other nodes which pods own this node's pod IPs.
type Announcer interface {
	Announce(identity.PodRef, []netip.Addr) error
	Withdraw([]netip.Addr) error
}

// announcingGate wraps gate, which unblocks and blocks pod interfaces, and also announces and withdraws the pods' IPs,
// so that other nodes learn of them sooner than through the API server.
type announcingGate struct {
	gate
	log       *slog.Logger
	announcer Announcer
}

// NewGate returns the cni.Gate through which CNI operations unblock and block pod traffic. It unblocks an attachment
// once the given sources and the Sources of in have delivered everything that the API server had when Prepare was
// called, and then announces the attachment's IPs to other nodes.
func NewGate(in *Input, a Announcer, sources ...Source) cni.Gate {
	return announcingGate{gate{in.enforcer, sources, in.barrier}, in.enforcer.log, a}
}

// Prepare is like gate.Prepare, and also announces the attachment's IPs once its traffic is unblocked.
func (g announcingGate) Prepare(ctx context.Context, p cni.Pod) func(cni.Attachment) error {
	open := g.gate.Prepare(ctx, p)
	return func(a cni.Attachment) error {
		if err := open(a); err != nil {
			return err
		}
		announceAttachmentIPs(g.log, g.announcer, ConvertAttachment(a))
		return nil
	}
}

// Close blocks the attachment's traffic, and withdraws the announcement of its IPs.
func (g announcingGate) Close(ctx context.Context, a cni.Attachment) error {
	if err := g.gate.Close(ctx, a); err != nil {
		return err
	}
	if len(a.Addresses) == 0 {
		return nil
	}
	if err := g.announcer.Withdraw(a.Addresses); err != nil {
		g.log.Warn("failed to announce released pod IPs to other nodes", "addresses", a.Addresses, "error", err)
	}
	return nil
}

// announceAttachmentIPs announces an attachment's IPs to other nodes, and only logs a failure. It does nothing if the
// runtime did not provide the pod's UID; other nodes then learn the IPs from the API server.
func announceAttachmentIPs(log *slog.Logger, to Announcer, a compile.Attachment) {
	if a.UID == "" {
		return
	}
	if err := to.Announce(identity.PodRef{Pod: a.Pod, UID: a.UID}, a.Addresses); err != nil {
		log.Warn("failed to announce a pod's IPs; other nodes will learn them from the API server", "pod", a.Pod, "error", err)
	}
}

// Reannounce announces the IPs of local pods whose status does not list them yet, in case the previous agent stopped
// before it announced them.
func (e *Enforcer) Reannounce(ctx context.Context, to Announcer) {
	_ = e.Await(ctx, func(*compile.Compiler) {}, func(c *compile.Compiler) bool { // fails only when the agent stops
		e.announceWithoutStatusIP(c, to)
		return true
	})
}

// announceWithoutStatusIP must run on the enforcer's goroutine, where attachments are also deleted, so that a deleted
// pod's IPs are never announced again after they were withdrawn.
func (e *Enforcer) announceWithoutStatusIP(c *compile.Compiler, to Announcer) {
	for _, at := range c.WithoutStatusIP() {
		announceAttachmentIPs(e.log, to, at)
	}
}

// RenewAnnouncements periodically repeats the IP announcements of pods whose status lacks the IPs, until ctx is done.
// Otherwise the announcements would expire during an API outage, and other nodes would stop recognizing a pod that
// started just before the outage.
func (e *Enforcer) RenewAnnouncements(ctx context.Context, to Announcer, interval time.Duration) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		_ = e.Query(ctx, func(c *compile.Compiler) { // fails only when the agent stops
			// Until the initial list of pods has arrived, every pod would seem to lack IPs in its status.
			if e.HasSynced() {
				e.announceWithoutStatusIP(c, to)
			}
		})
	}
}
