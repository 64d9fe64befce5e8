package enforce

import (
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile"
)

type announcementCounter struct{ atomic.Int32 }

func (c *announcementCounter) Announce(identity.PodRef, []netip.Addr) error { c.Add(1); return nil }

func (c *announcementCounter) Withdraw([]netip.Addr) error { return nil }

func TestAnnouncementIsRenewedUntilStatusHasIPs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const interval = 10 * time.Second
		e, _ := startEnforcer(t, &memoryTable{})
		var announcements announcementCounter
		go e.RenewAnnouncements(t.Context(), &announcements, interval)
		time.Sleep(interval / 2)
		expect := func(when string, want int32) {
			t.Helper()
			time.Sleep(30 * interval)
			if got := announcements.Swap(0); got != want {
				t.Errorf("%s: got %d announcements, want %d", when, got, want)
			}
		}
		e.Update(func(c *compile.Compiler) { c.PutAttachment(ConvertAttachment(testAttachment)) })
		expect("before the first list", 0)
		e.Update(func(c *compile.Compiler) { putBaseInput(c); putPod(c) })
		e.MarkSynced()
		expect("without IPs in the status", 30)
		e.Update(func(c *compile.Compiler) {
			previous := []netip.Addr{testAttachment.Addresses[0].Next()}
			c.PutPod(identity.Pod{Namespace: "shop", Name: "api", UID: "u1", Addresses: previous})
		})
		expect("with the previous sandbox's IP in the status", 30)
		e.Update(func(c *compile.Compiler) {
			c.PutPod(identity.Pod{Namespace: "shop", Name: "api", UID: "u1", Addresses: testAttachment.Addresses})
		})
		expect("with IPs in the status", 0)
	})
}
