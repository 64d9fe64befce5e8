package exchange

import "testing"

func TestWriterRecommendsDirectDigestsAbove50Nodes(t *testing.T) {
	for _, tt := range []struct {
		node   string
		nodes  int
		direct bool
		want   int
	}{{"n0", 50, false, 0}, {"n0", 51, false, 1}, {"n0", 51, true, 0}, {"n1", 51, false, 0}} {
		e := &Exchange{Node: tt.node, Direct: tt.direct, Writer: func() string { return "n0" }}
		if got := e.Diagnostics(tt.nodes); len(got) != tt.want {
			t.Errorf("%s of %d nodes, direct %t: got %v, want %d problems", tt.node, tt.nodes, tt.direct, got, tt.want)
		}
	}
}
