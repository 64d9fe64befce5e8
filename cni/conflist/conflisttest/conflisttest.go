// Package conflisttest writes Kith's network configuration list for the tests of other packages.
package conflisttest

import (
	"context"
	"log/slog"
	"testing"

	"github.com/kithnet/kith/cni/conflist"
	"github.com/kithnet/kith/internal/agentapi"
)

// Write reconciles the list in dir once, as the agent does for a runtime that supports every CNI version.
func Write(t *testing.T, dir, socket string) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	r := &conflist.Reconciler{Log: slog.New(slog.DiscardHandler), Dir: dir, Socket: socket, Runtime: func() string {
		cancel() // Run returns after this pass
		return "containerd://2.0.0"
	}}
	if err := r.Run(ctx); err != nil {
		t.Fatal(err)
	}
	for _, p := range r.Problems() {
		if p.Code == agentapi.CodeCNIConfigNotWritten {
			t.Fatal(p)
		}
	}
}
