package agent

import (
	"path/filepath"
	"testing"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/ipam"
	"github.com/kithnet/kith/identity/announce"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/enforce"
)

// TestAttachmentDeletedDuringStartupIsNotRestored checks that restoring the saved attachments does not bring back an
// attachment that is deleted while the agent starts, by a deferred CNI DEL or because a reboot removed the pod.
func TestAttachmentDeletedDuringStartupIsNotRestored(t *testing.T) {
	store, err := ipam.Open(filepath.Join(t.TempDir(), "ipam"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = store.Close() }()
	if err := store.SetCIDRs(kithtest.Prefixes("10.1.0.0/24")); err != nil {
		t.Fatal(err)
	}
	at, err := store.Allocate(cni.NewAttachment(cni.Request{Key: testAttachment.Key, Pod: testAttachment.Pod}, 1420))
	if err != nil {
		t.Fatal(err)
	}
	if err := store.Commit(at.Key); err != nil {
		t.Fatal(err)
	}
	a := newTestAgent()
	a.pods.ipam = store
	a.startEnforcer(t, &fakeTable{})
	a.pods.restoreAttachments()
	gate := enforce.NewGate(a.policy.input, announce.New(0, nil, nil))
	if err := gate.Close(t.Context(), at); err != nil {
		t.Fatal(err)
	}
	a.policy.enforcer.MarkSynced()
	if err := gate.Check(t.Context(), at); err == nil {
		t.Error("the gate is open for a closed attachment")
	}
	if n := a.policy.enforcer.Status().Counts.Attachments; n != 0 {
		t.Errorf("got %d attachments, want none", n)
	}
}
