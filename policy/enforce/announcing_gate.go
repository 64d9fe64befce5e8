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
	Announce(identity.Pin, []netip.Addr) error
	Withdraw([]netip.Addr) error
}

// announcingGate is a gate that also announces and withdraws pod IPs, so that other nodes learn of them sooner than
// through the API server.
type announcingGate struct {
	gate
	log       *slog.Logger
	announcer Announcer
}

// NewGate returns the cni.Gate for CNI operations. It opens an attachment once the sources have delivered everything
// that the API server had when Prepare was called, and then announces the attachment's IPs.
func NewGate(in *Input, a Announcer, sources ...Source) cni.Gate {
	return announcingGate{gate{in.enforcer, sources, in.barrier}, in.enforcer.log, a}
}

// Prepare is like gate.Prepare, and also announces the attachment's IPs once it is open.
func (g announcingGate) Prepare(ctx context.Context, p cni.Pod) func(cni.Attachment) error {
	open := g.gate.Prepare(ctx, p)
	return func(a cni.Attachment) error {
		if err := open(a); err != nil {
			return err
		}
		announce(g.log, g.announcer, Attachment(a))
		return nil
	}
}

// Close closes the attachment, and withdraws its addresses.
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

// announce announces an attachment's IPs, and only logs a failure. It needs the pod's UID, which some runtimes do not
// provide; other nodes then learn the IPs from the API server.
func announce(log *slog.Logger, to Announcer, a compile.Attachment) {
	if a.UID == "" {
		return
	}
	if err := to.Announce(identity.Pin{Pod: a.Pod, UID: a.UID}, a.Addresses); err != nil {
		log.Warn("failed to announce a pod's IPs; other nodes will learn them from the API server", "pod", a.Pod, "error", err)
	}
}

// AnnounceAgain announces the IPs of local pods whose status does not list them yet, in case the previous agent stopped
// before doing so.
func (e *Enforcer) AnnounceAgain(ctx context.Context, to Announcer) {
	var unreported []compile.Attachment
	err := e.Await(ctx, func(*compile.Compiler) {}, func(c *compile.Compiler) bool {
		unreported = c.Unstated()
		return true
	})
	if err != nil {
		return
	}
	for _, at := range unreported {
		announce(e.log, to, at)
	}
}

// RenewAnnouncements repeats the announcements of pods whose status has no IPs yet, until ctx is done. Otherwise they
// would expire during an API outage, and other nodes would stop recognizing a pod that started just before it.
func (e *Enforcer) RenewAnnouncements(ctx context.Context, to Announcer, interval time.Duration) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		// Announcing on the enforcer's goroutine keeps a renewal from overtaking the withdrawal of its addresses.
		_ = e.Ask(ctx, func(c *compile.Compiler) { // fails only when ctx is done
			// Before the pods are listed, every status seems to lack IPs.
			if !e.Completed() {
				return
			}
			for _, at := range c.Unstated() {
				announce(e.log, to, at)
			}
		})
	}
}
