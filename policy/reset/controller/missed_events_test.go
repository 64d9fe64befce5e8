package controller

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/reset"
)

func TestPeerOfPodThatWasDeletedBeforeARestartIsReset(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWithPeer(t, webPod("web"))
		n.expectAfter(t, minUnknownDelay-time.Second, 0)
		n.podsStale.Store(true)
		n.expectAfter(t, 10*time.Minute, 0)
		n.podsStale.Store(false)
		n.expectAfter(t, minUnknownDelay+time.Second, 2)
	})
}

func TestScheduledDenialIsReset(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWatchedNode(t)
		temporary := admitting("web")
		temporary.Name, temporary.Window.Until = "temporary", time.Now().Add(time.Hour)
		n.put(temporary)
		n.deny()
		n.expectAfter(t, time.Hour+time.Second, 0)
		n.change(func(*compile.Compiler) {})
		n.expectAfter(t, 2*testDelay, 2)
	})
}

// lossyProber loses its first RST on the way.
type lossyProber struct {
	Prober
	hasLost *bool
}

func (p lossyProber) Reset(r reset.ProbeResponse, pod *cni.Attachment) error {
	if !*p.hasLost {
		*p.hasLost = true
		return nil
	}
	return p.Prober.Reset(r, pod)
}

func TestLostResetIsRepeated(t *testing.T) {
	withSender(t, time.Millisecond, func(t *testing.T, n *sendingNode) {
		open, hasLost := n.OpenProber, new(bool)
		n.OpenProber = func() (Prober, error) {
			p, err := open()
			return lossyProber{p, hasLost}, err
		}
		end := reset.ClientEnd(established(outsideIP, localIP))
		n.Reset(reset.PodDeleted, []reset.End{end})
		time.Sleep(5 * time.Second)
		n.resetMu.Lock()
		defer n.resetMu.Unlock()
		if len(n.resets) == 0 {
			t.Errorf("got no delivered RST and a count of %d, want a RST", n.Counts()["pod-deleted"])
		}
	})
}

// A new pod has a released IP, and neither its announcement nor its status has arrived.
func TestBriefDenialOfReusedIPIsNotReset(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startWatchedNode(t)
		n.table.set()
		n.change(func(c *compile.Compiler) { c.DeletePolicy(admitting("web").Key()) })
		n.releaseWeb()
		n.deleteWeb()
		time.Sleep(5 * time.Second)
		n.table.set(established(remoteIP, localIP))
		n.put(admitting("web"))
		time.Sleep(3 * time.Second)
		next := webPod("web", remoteIP)
		next.UID = "next"
		n.putPod(next)
		n.expectAfter(t, time.Minute, 0)
	})
}

// The node's own socket has received a FIN, so it is not a waiting end, but it may still send data.
func TestHalfClosedConnectionOfTheNodeIsNotReset(t *testing.T) {
	halfClose := func(n *watchedNode, c conntrack.Connection) {
		const stateCloseWait = 5
		c.Class.State, c.ClientClosedFirst, c.ServerClosedFirst = stateCloseWait, c.ClientIP == localIP, c.ServerIP == localIP
		n.IsProxied = func(s reset.Socket) bool { return s.Local.Addr() == outsideIP }
		n.table.set(c)
		n.deny()
	}
	forEachEvent(t, map[string]func(*watchedNode){
		"transparent proxy": func(n *watchedNode) { halfClose(n, established(localIP, outsideIP)) },
		"local route":       func(n *watchedNode) { halfClose(n, established(outsideIP, localIP)) },
	}, func(t *testing.T, n *watchedNode) { n.expectAfter(t, 10*time.Minute, 0) })
}
