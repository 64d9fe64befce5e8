package kube

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/client-go/kubernetes/fake"
)

func TestAdmissionIsCheckedOftenOnlyWhileThereIsAProblem(t *testing.T) {
	nodes := New(fake.NewClientset(), "n1", slog.New(slog.DiscardHandler))
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		c, checks := &AdmissionCheck{nodes: nodes, policyProblems: []string{"missing"}}, 0
		c.runPeriodically(ctx, func(context.Context) error {
			if checks++; checks == 3 {
				c.policyProblems = nil
			}
			return nil
		})
		if checks != 3 {
			t.Errorf("got %d checks, want 3, of which the last finds no problem", checks)
		}
	})
}
