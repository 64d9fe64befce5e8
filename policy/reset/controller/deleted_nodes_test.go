package controller

import (
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/compile"
)

func (n *watchedNode) setNetwork(network compile.Network) {
	n.change(func(c *compile.Compiler) { c.SetNetwork(network) })
}

// networkWithout returns the network after the deletion of the Node with the given index.
func networkWithout(i int) compile.Network {
	network := networkWithPeer("n2")
	network.ReleasedCIDRs = network.Nodes[i].PodCIDRs
	network.Nodes = slices.Delete(network.Nodes, i, i+1)
	return network
}

func (n *watchedNode) deletePeerNode() { n.setNetwork(networkWithout(1)) }

// podGCDelay is how long Kubernetes keeps the pods of a deleted Node, at most.
const podGCDelay = time.Minute

func TestPeerOfDeletedNodeIsResetAfterItsPodIsRemoved(t *testing.T) {
	deleteNodeAndPod := func(n *watchedNode) { n.deletePeerNode(); time.Sleep(podGCDelay); n.deleteWeb() }
	forEachEvent(t, withAndWithoutPolicy(map[string]func(*watchedNode){
		"deleted pod":      deleteNodeAndPod,
		"failed pod":       func(n *watchedNode) { n.deletePeerNode(); time.Sleep(podGCDelay); n.putPod(webPod("web")) },
		"pod that lingers": func(n *watchedNode) { n.deletePeerNode(); time.Sleep(2 * time.Hour); n.deleteWeb() },
		"pod before the Node": func(n *watchedNode) {
			n.putPod(webPod("web"))
			n.deleteWeb()
			time.Sleep(time.Hour)
			n.deletePeerNode()
		},
		"socket of the node": func(n *watchedNode) { n.table.set(established(unlistedIP, remoteIP)); deleteNodeAndPod(n) },
		"client of a Service": func(n *watchedNode) {
			c := established(outsideIP, remoteIP)
			c.Dialed, c.TranslatedClient = netip.AddrPortFrom(unlistedIP, 30080), netip.MustParseAddrPort("10.244.1.0:1024")
			n.table.set(c)
			deleteNodeAndPod(n)
		},
		"client on the deleted node": func(n *watchedNode) { n.table.set(established(remoteMeshIP, localIP)); n.deletePeerNode() },
		"reused pod CIDR": func(n *watchedNode) {
			n.deletePeerNode()
			n.setNetwork(networkWithPeer("n3"))
			time.Sleep(podGCDelay)
			n.deleteWeb()
		},
		"withheld IP": func(n *watchedNode) {
			n.deletePeerNode()
			n.withhold(remoteIP)
			n.putPod(webPod("web"))
			time.Sleep(podGCDelay)
			n.withhold()
		},
	}), func(t *testing.T, n *watchedNode) {
		n.expectAfter(t, lostDelay-time.Millisecond, 0)
		n.expectAfter(t, lostScanDelay+5*time.Second, 1)
	})
}

func TestRestartedAgentResetsPeersOfNodeThatWasDeletedBefore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newWatchedNode(t)
		n.table.set(established(unlistedIP, remoteIP))
		n.deletePeerNode()
		n.expectAfter(t, lostScanDelay+lostDelay+time.Second, 1)
	})
}

func TestConnectionThatMaySurviveDeletionOfNodeIsNotReset(t *testing.T) {
	registerAfter := func(n *watchedNode, absence time.Duration) { time.Sleep(absence); n.setNetwork(networkWithPeer("n2")) }
	forEachEvent(t, withAndWithoutPolicy(map[string]func(*watchedNode){
		"pod remains":       (*watchedNode).deletePeerNode,
		"Node returns":      func(n *watchedNode) { n.deletePeerNode(); registerAfter(n, time.Second) },
		"Node returns late": func(n *watchedNode) { n.deletePeerNode(); registerAfter(n, time.Hour) },
		"status changes while the Node is missing": func(n *watchedNode) {
			n.deletePeerNode()
			n.withhold(remoteIP)
			n.putPod(webPod("web"))
			registerAfter(n, podGCDelay)
			n.putPod(webPod("web", remoteIP))
			n.withhold()
		},
		"mesh IP returns": func(n *watchedNode) {
			n.table.set(established(remoteMeshIP, unlistedIP))
			n.deletePeerNode()
			registerAfter(n, lostScanDelay+lostDelay-time.Second)
		},
		"pod of a new Node has the IP": func(n *watchedNode) {
			n.deletePeerNode()
			n.deleteWeb()
			n.setNetwork(networkWithPeer("n3"))
			time.Sleep(lostScanDelay + time.Second)
			next := webPod("web", remoteIP)
			next.UID, next.Node = "next", "n3"
			n.putPod(next)
		},
		"own Node": func(n *watchedNode) {
			n.table.set(established(localIP, outsideIP))
			n.setNetwork(networkWithout(0))
			n.change(func(c *compile.Compiler) { c.DeletePod(identity.PodKey{Namespace: "shop", Name: "db"}) })
		},
		"node of another plugin": func(n *watchedNode) {
			n.table.set(established(remoteMeshIP.Next(), unlistedIP))
			migrating := networkWithPeer("n2")
			migrating.Exceptions.PreviousNodes = []string{"n2"}
			n.setNetwork(migrating)
			n.deletePeerNode()
			n.setNetwork(migrating)
		},
		"stale pods":      func(n *watchedNode) { n.podsStale.Store(true); n.deletePeerNode(); n.deleteWeb() },
		"API server down": func(n *watchedNode) { n.apiDown.Store(true); n.deletePeerNode(); n.deleteWeb() },
	}), func(t *testing.T, n *watchedNode) { n.expectAfter(t, 10*time.Minute, 0) })
}

func TestDeletedNodeCostsOneScanAndNoQueryWhileItsPodsRemain(t *testing.T) {
	forEachEvent(t, map[string]func(*watchedNode){"without policies": func(n *watchedNode) {
		n.change(func(c *compile.Compiler) { c.ReplacePolicies(nil) })
		n.deletePeerNode()
	}}, func(t *testing.T, n *watchedNode) {
		n.expectDumpsAfter(t, time.Minute, 1)
		relabeled := networkWithout(1)
		relabeled.Nodes[0].Labels = map[string]string{"zone": "a"}
		n.setNetwork(relabeled)
		n.expectDumpsAfter(t, time.Hour, 1)
		if got := n.catchUps.Load(); got > 0 {
			t.Errorf("got %d queries of the API server, want none", got)
		}
	})
}
