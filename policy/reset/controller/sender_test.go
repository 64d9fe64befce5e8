package controller

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/peermessage"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/reset"
)

// sendingNode is a Sender with a fake network, in which the ends on silentPort never answer.
type sendingNode struct {
	*Sender
	table             fakeConntrack
	roundTrip         time.Duration
	veth              atomic.Value // of the pod with localIP
	probes, open, out atomic.Int32 // probes, open probers and messages
	listened          atomic.Int32 // ends that were added to a filter

	resetMu sync.Mutex
	resets  []reset.Socket
}

const silentPort = 9

var otherNode = Peer{"n2", kithtest.Prefixes("10.244.2.0/24")}

type fakeProber struct {
	node    *sendingNode
	answers chan reset.ProbeResponse
	closed  chan struct{}
}

func (p fakeProber) Listen(_ map[reset.Socket]bool, added []reset.Socket) error {
	p.node.listened.Add(int32(len(added)))
	return nil
}

func (p fakeProber) Close() error { p.node.open.Add(-1); close(p.closed); return nil }

func (p fakeProber) Probe(e reset.End, _ *cni.Attachment) (reset.ProbeOutcome, error) {
	if p.node.probes.Add(1); e.Local.Port() != silentPort {
		time.AfterFunc(p.node.roundTrip, func() { p.answers <- reset.ProbeResponse{Socket: e.Socket, IsOpen: true} })
	}
	return reset.ProbeSent, nil
}

func (p fakeProber) Read() (reset.ProbeResponse, error) {
	select {
	case r := <-p.answers:
		return r, nil
	case <-p.closed:
		return reset.ProbeResponse{}, net.ErrClosed
	}
}

func (p fakeProber) Reset(r reset.ProbeResponse, _ *cni.Attachment) error {
	p.node.resetMu.Lock()
	defer p.node.resetMu.Unlock()
	p.node.resets = append(p.node.resets, r.Socket)
	return nil
}

func withSender(t *testing.T, roundTrip time.Duration, test func(*testing.T, *sendingNode)) {
	synctest.Test(t, func(t *testing.T) {
		n := &sendingNode{roundTrip: roundTrip}
		n.veth.Store("first")
		n.Sender = NewSender(SenderOptions{
			Log: slog.New(slog.DiscardHandler), Conntrack: &n.table,
			OpenProber: func() (Prober, error) {
				n.open.Add(1)
				return fakeProber{n, make(chan reset.ProbeResponse, 100), make(chan struct{})}, nil
			},
			Attachments: func() []cni.Attachment {
				return []cni.Attachment{{HostInterface: n.veth.Load().(string), Addresses: []netip.Addr{localIP}}}
			},
			NextNode:   func(_, to netip.Addr) string { return map[netip.Addr]string{remoteIP: otherNode.Name}[to] },
			SendToNode: func(string, []byte) { n.out.Add(1) },
		})
		go n.Run(t.Context())
		test(t, n)
		time.Sleep(time.Minute)
		if got := n.open.Load(); got != 0 {
			t.Errorf("got %d open probers after the work, want none", got)
		}
	})
}

func (n *sendingNode) expectAfter(t *testing.T, wait time.Duration, want ...reset.Socket) {
	t.Helper()
	time.Sleep(wait)
	n.resetMu.Lock()
	defer n.resetMu.Unlock()
	if !slices.Equal(slices.Compact(slices.Clone(n.resets)), want) {
		t.Fatalf("got resets of %v, want %v", n.resets, want)
	}
}

func (n *sendingNode) receive(from Peer, kind peermessage.Kind, e reset.End) {
	n.Receive(from, kind, reset.EncodeNotices([]reset.Notice{{End: e}})[0])
}

// silentEnds returns count ends that never answer, which are numbered from first.
func silentEnds(first, count int) (ends []reset.End) {
	for i := first; i < first+count; i++ {
		host := netip.AddrFrom4([4]byte{198, 18, 0, byte(i >> 16)})
		ends = append(ends, reset.End{Socket: reset.Socket{Local: netip.AddrPortFrom(host, silentPort), Remote: netip.AddrPortFrom(localIP, uint16(i))}})
	}
	return ends
}

func TestSilentEndsAreProbedAtALimitedRateAndThenDropped(t *testing.T) {
	withSender(t, 0, func(t *testing.T, n *sendingNode) {
		const ends = 640
		n.Reset(reset.PodDeleted, silentEnds(0, ends))
		time.Sleep(45 * time.Millisecond)
		if got, want := n.probes.Load(), int32(5*64); got != want {
			t.Errorf("got %d probes in the first five rounds, want %d", got, want)
		}
		time.Sleep(time.Minute)
		if got, want := n.probes.Load(), int32(12*ends); got != want {
			t.Errorf("got %d probes in all, want %d", got, want)
		}
		if got := n.listened.Load(); got != ends {
			t.Errorf("got %d additions to the filter, want one for each of the %d ends", got, ends)
		}
	})
}

func TestSenderLimitsItsQueues(t *testing.T) {
	var log strings.Builder
	s := NewSender(SenderOptions{Log: slog.New(slog.NewTextHandler(&log, nil)), Attachments: func() []cni.Attachment { return nil }})
	for i := range 3 {
		s.Reset(reset.PodDeleted, silentEnds(i*40_000, 40_000))
	}
	if got, want := len(s.incoming), 65_536+1; got != want {
		t.Errorf("got %d incoming ends, want %d", got, want)
	}
	s.takeIncoming()
	if got, want := len(s.queue.jobs), 65_536; got != want {
		t.Errorf("got %d queued ends, want %d", got, want)
	}
	if s.logSummary(); !strings.Contains(log.String(), "too many") {
		t.Errorf("got the log %q, want a warning about the limit", &log)
	}
	synctest.Test(t, func(t *testing.T) { // fails if Receive blocks
		s := NewSender(SenderOptions{})
		for range 1000 {
			s.Receive(otherNode, peermessage.ResetNotice, nil)
		}
		if got, want := len(s.messages), 512; got != want {
			t.Errorf("got %d queued messages, want %d", got, want)
		}
	})
}

func TestRepeatedEndIsResetOnce(t *testing.T) {
	withSender(t, time.Millisecond, func(t *testing.T, n *sendingNode) {
		end := reset.ClientEnd(established(localIP, outsideIP))
		n.Reset(reset.PodDeleted, []reset.End{end})
		time.Sleep(time.Microsecond)
		n.Reset(reset.PolicyDenied, []reset.End{end})
		n.expectAfter(t, time.Minute, end.Socket)
		if got := n.Counts()["pod-deleted"]; got != 1 {
			t.Errorf("got a count of %d for the first cause, want 1", got)
		}
	})
}

// The filter may pass segments of any connection, including one whose end is left to its own node.
func TestSegmentOfAnEndThatWasNotProbedIsIgnored(t *testing.T) {
	withSender(t, 0, func(t *testing.T, n *sendingNode) {
		notified, healthy := reset.ServerEnd(established(localIP, remoteIP)), reset.ServerEnd(established(localIP, unlistedIP))
		n.Reset(reset.PodDeleted, append(silentEnds(0, 1), notified))
		synctest.Wait()
		for _, e := range []reset.End{notified, healthy} {
			n.session.responses <- reset.ProbeResponse{Socket: e.Socket, IsOpen: true}
			synctest.Wait()
			n.expectAfter(t, 0)
		}
	})
}

// unreadableConntrack fails all lookups.
type unreadableConntrack struct{ Conntrack }

func (unreadableConntrack) FindTCP(_, _ netip.AddrPort) (conntrack.Connection, conntrack.EntryKey, error) {
	return conntrack.Connection{}, conntrack.EntryKey{}, errors.New("unreadable")
}

func TestEndIsNotResetIfConntrackCannotRuleOutReuse(t *testing.T) {
	withSender(t, 0, func(t *testing.T, n *sendingNode) {
		n.Conntrack = unreadableConntrack{}
		n.Reset(reset.PodDeleted, []reset.End{reset.ServerEnd(established(localIP, outsideIP))})
		n.expectAfter(t, time.Minute)
	})
}

func TestNoticeWithoutEntryEndsOnlyConnectionsOfLocalPods(t *testing.T) {
	withSender(t, time.Millisecond, func(t *testing.T, n *sendingNode) {
		ofPod := reset.ServerEnd(established(remoteIP, localIP))
		n.receive(otherNode, peermessage.ResetNotice, reset.ServerEnd(established(remoteIP, outsideIP)))
		n.receive(otherNode, peermessage.ResetNotice, ofPod)
		n.expectAfter(t, time.Minute, ofPod.Socket)
	})
}

func TestStopWaitsBrieflyForQueuedEnds(t *testing.T) {
	for name, tc := range map[string]struct {
		ends []reset.End
		want time.Duration
	}{
		"no ends":             {nil, 0},
		"an end that answers": {[]reset.End{reset.ClientEnd(established(localIP, outsideIP))}, 100 * time.Millisecond},
		"a silent end":        {silentEnds(0, 1), time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			withSender(t, 95*time.Millisecond, func(t *testing.T, n *sendingNode) {
				ctx, stop := context.WithCancel(t.Context())
				drained := n.AfterDrain(ctx)
				time.Sleep(time.Minute)
				n.Reset(reset.PodDeleted, tc.ends)
				start := time.Now()
				stop()
				<-drained.Done()
				if got := time.Since(start); got != tc.want {
					t.Errorf("got a stop after %v, want %v", got, tc.want)
				}
			})
		})
	}
}

func TestLateAnswerCountsDespiteSilentEnds(t *testing.T) {
	withSender(t, 8*time.Second, func(t *testing.T, n *sendingNode) {
		slow := reset.ServerEnd(established(localIP, outsideIP))
		n.Reset(reset.PodDeleted, append(silentEnds(0, 10*attemptsPerRound), slow))
		n.expectAfter(t, 9*time.Second, slow.Socket)
		if got := n.Counts()["pod-deleted"]; got != 1 {
			t.Errorf("got a count of %d, want 1", got)
		}
	})
}

func TestReusedAddressesAreNotReset(t *testing.T) {
	old := established(localIP, outsideIP)
	for name, reuse := range map[string]func(*sendingNode){
		"port":   func(n *sendingNode) { n.table.set(old) },
		"pod IP": func(n *sendingNode) { n.veth.Store("second") },
	} {
		t.Run(name, func(t *testing.T) {
			withSender(t, time.Second, func(t *testing.T, n *sendingNode) {
				n.Reset(reset.PodDeleted, []reset.End{reset.ServerEnd(old)})
				time.Sleep(100 * time.Millisecond)
				reuse(n)
				n.expectAfter(t, time.Minute)
				if got := n.probes.Load(); got != 1 {
					t.Errorf("got %d probes, want only the first", got)
				}
			})
		})
	}
	withSender(t, 100*time.Millisecond, func(t *testing.T, n *sendingNode) {
		n.Reset(reset.PodDeleted, []reset.End{reset.ServerEnd(old)})
		time.Sleep(50 * time.Millisecond) // between the probe and its response
		n.table.set(old)
		n.expectAfter(t, time.Minute)
	})
}

func TestEndIsProbedUnlessItsNodeSendsAReceipt(t *testing.T) {
	end := reset.ServerEnd(established(localIP, remoteIP))
	for from, want := range map[string][]reset.Socket{otherNode.Name: nil, "n3": {end.Socket}} {
		withSender(t, time.Millisecond, func(t *testing.T, n *sendingNode) {
			n.Reset(reset.PodDeleted, []reset.End{end})
			time.Sleep(time.Second)
			n.receive(Peer{Name: from}, peermessage.ResetReceipt, end)
			n.expectAfter(t, 2*time.Second, want...)
		})
	}
}

func TestNoticeEndsOnlyConnectionsOfItsSender(t *testing.T) {
	withSender(t, time.Millisecond, func(t *testing.T, n *sendingNode) {
		onTheWire := established(localIP, remoteIP)
		throughService := onTheWire
		throughService.Dialed = netip.MustParseAddrPort("10.96.0.7:443")
		n.table.set(throughService)
		n.receive(Peer{"n3", kithtest.Prefixes("10.244.3.0/24")}, peermessage.ResetNotice, reset.ClientEnd(onTheWire))
		n.expectAfter(t, time.Second)
		n.receive(otherNode, peermessage.ResetNotice, reset.ClientEnd(onTheWire))
		n.expectAfter(t, time.Second, reset.ClientEnd(throughService).Socket)
		if got := n.out.Load(); got != 1 {
			t.Errorf("got %d receipts, want 1", got)
		}
	})
}
