package digests

import (
	"context"
	"fmt"
	"testing"
)

// annotatedNodes is a number of Nodes with a digest.
type annotatedNodes int

func (n annotatedNodes) Enforced() map[string]string {
	all := map[string]string{}
	for i := range int(n) {
		all[fmt.Sprint("n", i)] = "digest"
	}
	return all
}

func (annotatedNodes) PublishEnforced(context.Context, string) error { return nil }

func TestWriterRecommendsDirectDigestsAbove50Nodes(t *testing.T) {
	for _, tt := range []struct {
		node   string
		nodes  annotatedNodes
		direct bool
		want   int
	}{{"n0", 50, false, 0}, {"n0", 51, false, 1}, {"n0", 51, true, 0}, {"n1", 51, false, 0}} {
		e := &Exchange{Node: tt.node, Nodes: tt.nodes, Direct: tt.direct, Writer: func() string { return "n0" }}
		if got := e.Diagnostics(); len(got) != tt.want {
			t.Errorf("%s of %d nodes, direct %t: got %v, want %d problems", tt.node, tt.nodes, tt.direct, got, tt.want)
		}
	}
}
