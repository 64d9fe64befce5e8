package gossip

import (
	"fmt"
	"net/netip"
	"testing"
)

func TestMessageQueuesGrowWithTheCluster(t *testing.T) {
	for peers, want := range map[int]int{2: minQueueLength, 250: 1000, 5000: maxQueueLength} {
		g := &Gossip{messages: newDirectMessageQueues(func(DropCause) {}), memberTable: newMemberTable("self", nil, nil)}
		seeds := map[string][]netip.AddrPort{}
		for i := range peers {
			seeds[fmt.Sprint(i)] = nil
		}
		g.SetSeeds(seeds)
		for i := range 2 * maxQueueLength {
			g.Send(fmt.Sprint(i), []byte("request"))
			g.messages.receive([]byte("request"))
		}
		if out, in := len(g.messages.outgoing), len(g.Received()); out != want || in != want {
			t.Errorf("%d peers: got %d outgoing and %d received messages, want %d each", peers, out, in, want)
		}
	}
}

func TestRetryIsQueuedOnlyAfterTheOriginalHasLeft(t *testing.T) {
	g := &Gossip{messages: newDirectMessageQueues(nil)}
	for range 2 {
		g.Send("a", []byte("request"))
		g.Send("a", []byte("request"))
		if got := len(g.messages.outgoing); got != 1 {
			t.Fatalf("got %d queued messages, want 1", got)
		}
		g.messages.markDequeued(<-g.messages.outgoing)
	}
}
