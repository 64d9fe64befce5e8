package uibackend

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
)

func TestReportCachePacesQueriesByClusterSize(t *testing.T) {
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	for name, tt := range map[string]struct {
		ctx                context.Context
		nodes, wantQueries int
	}{
		"small cluster":     {t.Context(), 3, 6},
		"large cluster":     {t.Context(), 1000, 3},
		"canceled requests": {canceled, 1000, 6},
	} {
		synctest.Test(t, func(t *testing.T) {
			var cache reportCache
			queries := 0
			for range 6 {
				got, err := cache.get(tt.ctx, func() ([]cluster.NodeStatus, error) {
					queries++
					return make([]cluster.NodeStatus, tt.nodes), nil
				})
				if err != nil || len(got) != tt.nodes {
					t.Errorf("%s: got %d nodes and error %v, want %d nodes", name, len(got), err, tt.nodes)
				}
				time.Sleep(10 * time.Second)
			}
			if queries != tt.wantQueries {
				t.Errorf("%s: got %d queries, want %d", name, queries, tt.wantQueries)
			}
		})
	}
}
