package enforce

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/identity"
)

// fakeAnnouncer records announcements and withdrawals as text. Its withdrawals always fail.
type fakeAnnouncer struct{ calls []string }

func (f *fakeAnnouncer) Announce(p identity.PodRef, addresses []netip.Addr) error {
	f.calls = append(f.calls, fmt.Sprint(p.Pod, " ", p.UID, " has ", addresses))
	return nil
}

func (f *fakeAnnouncer) Withdraw(addresses []netip.Addr) error {
	f.calls = append(f.calls, fmt.Sprint("withdrawn ", addresses))
	return errors.New("the announcement queue is full")
}

// TestPodIPsAreAnnouncedOnADDAndWithdrawnOnDEL checks that IPs are announced when an attachment is unblocked and
// withdrawn when it is blocked again, and that a failed withdrawal does not fail the operation.
func TestPodIPsAreAnnouncedOnADDAndWithdrawnOnDEL(t *testing.T) {
	e, _ := startEnforcer(t, &memoryTable{})
	e.Update(putBaseInput)
	e.MarkSynced()
	announcer := &fakeAnnouncer{}
	g := announcingGate{gate{enforcer: e}, slog.New(slog.DiscardHandler), announcer}
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if g.Prepare(ctx, testAttachment.Pod)(testAttachment) == nil || len(announcer.calls) > 0 {
		t.Errorf("an unknown pod was opened or announced: %v", announcer.calls)
	}
	e.Update(putPod)
	nameless := testAttachment
	nameless.Pod.UID, nameless.Addresses = "", nil
	for _, err := range []error{
		g.Prepare(t.Context(), testAttachment.Pod)(testAttachment), g.Close(t.Context(), testAttachment), g.Close(t.Context(), nameless),
	} {
		if err != nil {
			t.Error(err)
		}
	}
	want := []string{fmt.Sprint("shop/api u1 has ", testAttachment.Addresses), fmt.Sprint("withdrawn ", testAttachment.Addresses)}
	if d := cmp.Diff(want, announcer.calls); d != "" {
		t.Errorf("announcements (-want +got)\n%s", d)
	}
}
