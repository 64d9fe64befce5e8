package main

import (
	"testing"

	"github.com/kithnet/kith/policy/history"
)

// TestWorkloadFillsEveryHistory runs the smallest cluster against memory, so that the benchmark's check keeps passing.
func TestWorkloadFillsEveryHistory(t *testing.T) {
	s := &store{objects: map[string]history.History{}}
	c := newCluster(6, s)
	c.warmUp(t.Context())
	start := c.now
	c.run(t.Context(), window)
	if _, err := s.verify(start, c.now); err != nil || len(s.objects) != len(c.namespaces) {
		t.Errorf("got %d histories for %d namespaces, and the error %v", len(s.objects), len(c.namespaces), err)
	}
}
