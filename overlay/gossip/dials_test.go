package gossip

import (
	"io"
	"net"
	"net/netip"
	"testing"

	"github.com/kithnet/kith/internal/kithtest"
)

func TestDialFailureIsClearedBySuccess(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 90)
	b := c.start("b", 2)
	kithtest.Eventually(t, "the closed port is recorded", func() bool {
		f := b.DialFailures()[netip.MustParseAddr(c.addr(1))]
		return f.Last.Sub(f.First) > b.config.Intervals.Rejoin
	})
	c.start("a", 1)
	kithtest.Eventually(t, "the record is cleared", func() bool { return len(b.DialFailures()) == 0 })
}

// TestStreamTimeoutIsNotCountedAsUndecryptable checks that a TCP stream that times out is not counted as undecryptable,
// because a timeout says nothing about the sender's key.
func TestStreamTimeoutIsNotCountedAsUndecryptable(t *testing.T) {
	t.Parallel()
	a := newTestCluster(t, 91).start("a", 1)
	conn, err := net.Dial("tcp", a.Gossip.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	io.Copy(io.Discard, conn)
	if n := a.UndecryptableCount(); n != 0 {
		t.Errorf("%d streams counted as undecryptable", n)
	}
}
