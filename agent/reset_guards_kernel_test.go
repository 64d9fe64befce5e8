//go:build kernel

package agent

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/kithtest/testsyscall"
	"github.com/kithnet/kith/policy/conntrack/kernel"
	"github.com/kithnet/kith/policy/egress"
	"github.com/kithnet/kith/policy/reset"
	resetcontroller "github.com/kithnet/kith/policy/reset/controller"
)

// cancelingLog collects log messages, and cancels a context after the first.
type cancelingLog struct {
	strings.Builder
	cancel func()
}

func (l *cancelingLog) Write(text []byte) (int, error) {
	defer l.cancel()
	return l.Builder.Write(text)
}

func TestMissingTCPDiagIsReportedOnce(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	a, log, ns := newTestAgent(), &cancelingLog{cancel: cancel}, kithtest.NewNamespace(t)
	a.log = slog.New(slog.NewTextHandler(log, nil))
	kithtest.InNamespace(t, ns, a.policy.warnWithoutTCPDiag)
	if log.Len() > 0 {
		t.Fatalf("got %q on a kernel with tcp_diag, want no warning", log)
	}
	a.startEnforcer(t, &fakeTable{})
	a.policy.enforcer.Update(putIsolatedPod)
	a.policy.enforcer.MarkSynced()
	a.policy.resets = resetcontroller.NewSender(resetcontroller.SenderOptions{Log: a.log})
	testsyscall.With(t, testsyscall.Results{unix.SYS_RECVFROM: unix.ENOENT}, func() {
		kithtest.InNamespace(t, ns, func() { mustDo(t, "send resets", a.policy.sendResets(ctx)) })
	})
	if got := strings.Count(log.String(), "tcp_diag"); got != 1 {
		t.Errorf("got %d warnings, want 1:\n%s", got, log)
	}
}

func TestGatewayChangeResetsOnlyLocalPodsIfResetsAreOff(t *testing.T) {
	l := newResetLab(t)
	ec := newTestAgent().egress
	ec.conntrack = kernel.New("/proc/sys")
	ec.attachments = func() []cni.Attachment { return []cni.Attachment{l.near.attachment} }
	var got []reset.End
	ec.resetEnds = func(_ reset.Cause, ends []reset.End) { got = ends }
	for delay, want := range map[time.Duration]int{0: 1, time.Minute: 2} {
		ec.cfg.Connections.ResetAfter = delay
		client, _ := l.connect(l.near.pod, l.far.pod, l.far.attachment.Addresses[0], 0)
		entry, _ := l.entryOf(l.near, client)
		isEntry := func(c egress.Connection) bool {
			return c.ClientPort == entry.Client.Port() && c.ServerPort == entry.Dialed.Port()
		}
		mustDo(t, "delete the connection", l.near.do(func() error { return ec.deleteConnections(isEntry) }))
		if len(got) != want || got[0] != reset.ClientEnd(entry) {
			t.Errorf("resetAfter=%v: got the ends %v, want %d, with the pod's first", delay, got, want)
		}
	}
}
