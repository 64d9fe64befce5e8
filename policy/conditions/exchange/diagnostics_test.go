package exchange

import "testing"

func TestWriterRecommendsDirectDigestsAbove50Nodes(t *testing.T) {
	for _, tt := range []struct {
		node  string
		nodes int
		mode  Mode
		want  int
	}{{"n0", 50, Annotated, 0}, {"n0", 51, Annotated, 1}, {"n0", 51, Direct, 0}, {"n0", 51, Automatic, 0}, {"n1", 51, Annotated, 0}} {
		e := &Exchange{Node: tt.node, Mode: tt.mode, WriterName: func() string { return "n0" }}
		if got := e.Problems(tt.nodes); len(got) != tt.want {
			t.Errorf("%s of %d nodes, mode %d: got %v, want %d problems", tt.node, tt.nodes, tt.mode, got, tt.want)
		}
	}
}
