package cni

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"testing"
)

// unorderedConnections is like fakeConnections, but also accepts a call while the veth exists.
type unorderedConnections struct{ node *fakeNode }

func (c unorderedConnections) DeleteConnections(context.Context, []netip.Addr) error {
	return c.node.recordCall("end connections")
}

func TestDelEndsConnectionsInTheRequestedOrder(t *testing.T) {
	for _, tc := range []struct {
		endsFirst bool
		failing   string
		want      []string
	}{
		{false, "nothing", []string{"close", "delete", "end connections", "release"}},
		{false, "close", []string{"close", "delete"}},
		{false, "delete", []string{"close", "delete"}},
		{false, "end connections", []string{"close", "delete", "end connections"}},
		{true, "nothing", []string{"close", "end connections", "delete", "release"}},
		{true, "close", []string{"close", "delete"}},
		{true, "delete", []string{"close", "end connections", "delete"}},
		{true, "end connections", []string{"close", "end connections", "delete"}},
	} {
		t.Run(fmt.Sprintf("first is %t and %s fails", tc.endsFirst, tc.failing), func(t *testing.T) {
			n, r := newFakeNode(), addRequest("a")
			d := n.deps()
			d.Conntrack = unorderedConnections{n}
			// An answer that turns true during Close must not count, because that Close may have blocked nothing.
			d.EndsConnectionsFirst = func() bool { return tc.endsFirst || slices.Contains(n.calls, "close") }
			if _, err := Add(t.Context(), d, r); err != nil {
				t.Fatal(err)
			}
			n.calls, n.errorsByCall[tc.failing] = nil, errInjected
			var wantErr error
			if tc.failing != "nothing" {
				wantErr = errInjected
			}
			if err := Del(t.Context(), d, r.Key); !errors.Is(err, wantErr) {
				t.Errorf("got error %v, want %v", err, wantErr)
			}
			if !slices.Equal(n.calls, tc.want) {
				t.Errorf("got calls %q, want %q", n.calls, tc.want)
			}
		})
	}
}
