//go:build kernel

package tap

import (
	"net/netip"
	"os/exec"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
)

func TestUndelayedResponseIsInspectedBeforeCatchUpReturns(t *testing.T) {
	l := newTestNetwork(t)
	tap, calls := l.startBlockingTap()
	filter := singlePodFilter()
	filter.UndelayedIPs = filter.Pods
	must(t, tap.SetFilter(filter))
	for _, server := range serverAddresses {
		l.serveDNS(server, 0)
		l.resolveOnce(server)
		caughtUp := make(chan struct{})
		go func() { tap.CatchUp(t.Context()); close(caughtUp) }()
		select {
		case <-caughtUp:
			t.Errorf("%s: CatchUp returned before the inspection", server)
		case <-time.After(300 * time.Millisecond):
		}
		receive(t, calls)
		receive(t, caughtUp)
	}
}

// isAnswered reports whether one query from the pod gets a response in time.
func (tn *testNetwork) isAnswered(server string, name policy.Domain, within time.Duration) bool {
	query, err := (&dnsmessage.Message{Questions: []dnsmessage.Question{{
		Name: dnsmessage.MustNewName(string(name) + "."), Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET,
	}}}).Pack()
	must(tn, err)
	c := tn.dial("udp", server)
	_, err = c.Write(query)
	must(tn, err)
	_, err = readWithTimeout(tn, c, within)
	return err == nil
}

func TestWithheldNamesGetNoResponseUntilNextTapOrTimeout(t *testing.T) {
	l, names := newTestNetwork(t), []policy.Domain{"a.io", "rotating.example.com"}
	withhold := func(timeout time.Duration) {
		kithtest.InNamespace(t, l.node, func() {
			pods := mustParseAddrs(podAddresses...)
			must(t, new(Tap).Withhold(map[netip.Addr][]policy.Domain{pods[0]: names, pods[1]: names}, timeout))
			if out, err := exec.Command("nft", "list", "ruleset").CombinedOutput(); err != nil {
				t.Errorf("nft cannot list the table: %v\n%s", err, out)
			}
		})
	}
	awaitAnswer := func(after string) {
		for end := time.Now().Add(time.Minute); !l.isAnswered(serverAddresses[0], names[0], 200*time.Millisecond); {
			if time.Now().After(end) {
				t.Fatal("no response after " + after)
			}
		}
	}
	withhold(time.Hour)
	for _, server := range serverAddresses {
		l.serveDNS(server, 0)
		l.resolveOnce(server) // another name
		for _, name := range names {
			if l.isAnswered(server, name, 300*time.Millisecond) {
				t.Errorf("%s: got a response for %s", server, name)
			}
		}
	}
	withhold(time.Second)
	awaitAnswer("the timeout")
	withhold(time.Hour)
	l.startBlockingTap()
	awaitAnswer("the next tap has started")
}
