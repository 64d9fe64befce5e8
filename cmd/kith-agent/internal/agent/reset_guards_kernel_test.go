//go:build kernel

package agent

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	resetcontroller "github.com/kithnet/kith/internal/reset/controller"
	"github.com/kithnet/kith/internal/testsyscall"
	"github.com/kithnet/kith/kithtest"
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
	kithtest.Inside(t, ns, a.policy.warnWithoutTCPDiag)
	if log.Len() > 0 {
		t.Fatalf("got %q on a kernel with tcp_diag, want no warning", log)
	}
	a.startEnforcer(t, &fakeTable{})
	a.policy.enforcer.Update(putIsolatedPod)
	a.policy.enforcer.Complete()
	a.policy.resets = resetcontroller.NewSender(resetcontroller.SenderOptions{Log: a.log})
	testsyscall.With(t, testsyscall.Results{unix.SYS_RECVFROM: unix.ENOENT}, func() {
		kithtest.Inside(t, ns, func() { mustDo(t, "send resets", a.policy.sendResets(ctx)) })
	})
	if got := strings.Count(log.String(), "tcp_diag"); got != 1 {
		t.Errorf("got %d warnings, want 1:\n%s", got, log)
	}
}
