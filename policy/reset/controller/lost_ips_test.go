package controller

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack"
)

func (n *watchedNode) bootPeer(id string) {
	n.SetBoots(map[string]Boot{"n2": {ID: id, PodCIDRs: kithtest.Prefixes("10.244.2.0/24")}})
}

func (n *watchedNode) rebootPeer() { n.bootPeer("first"); n.bootPeer("second") }
func (n *watchedNode) moveWeb()    { n.putPod(webPod("web", remoteIP.Next())) }

// announce assigns remoteIP to a pod that the compiler lacks.
func (n *watchedNode) announce() {
	pod := identity.PodRef{Pod: identity.PodKey{Namespace: "shop", Name: "next"}, UID: "next"}
	n.change(func(c *compile.Compiler) {
		c.PutAnnouncement(identity.Announcement{PodRef: pod, Node: "n2", Addresses: []netip.Addr{remoteIP}, Sequence: 2, Expires: time.Now().Add(time.Minute)})
	})
}

func (n *watchedNode) withhold(ips ...netip.Addr) {
	n.change(func(*compile.Compiler) { n.withheld = ips })
}

// withAndWithoutPolicy runs each event on a node whose pod has a policy, and on one without policies.
func withAndWithoutPolicy(events map[string]func(*watchedNode)) map[string]func(*watchedNode) {
	all := map[string]func(*watchedNode){}
	for name, event := range events {
		all[name+" with a policy"] = event
		all[name+" without policies"] = func(n *watchedNode) {
			n.change(func(c *compile.Compiler) { c.ReplacePolicies(nil) })
			time.Sleep(time.Minute)
			event(n)
		}
	}
	return all
}

func TestPeerOfLostIPIsReset(t *testing.T) {
	forEachEvent(t, withAndWithoutPolicy(map[string]func(*watchedNode){
		"new IP":               (*watchedNode).moveWeb,
		"withdrawal, new IP":   func(n *watchedNode) { n.releaseWeb(); n.moveWeb() },
		"no IP, then a new IP": func(n *watchedNode) { n.putPod(webPod("web")); time.Sleep(time.Hour); n.moveWeb() },
		"evicted pod":          func(n *watchedNode) { n.rebootPeer(); n.releaseWeb(); n.deleteWeb() },
		"evicted pod with a late DEL": func(n *watchedNode) {
			n.rebootPeer()
			time.Sleep(lateScanDelay - lostScanDelay)
			n.releaseWeb()
			n.deleteWeb()
		},
		"socket of the node": func(n *watchedNode) { n.table.set(established(unlistedIP, remoteIP)); n.moveWeb() },
		"client of a NodePort": func(n *watchedNode) {
			c := established(outsideIP, remoteIP)
			c.Dialed, c.TranslatedClient = netip.AddrPortFrom(unlistedIP, 30080), netip.MustParseAddrPort("10.244.1.0:1024")
			n.table.set(c)
			n.moveWeb()
		},
		"late confirmation": func(n *watchedNode) {
			n.podsStale.Store(true)
			n.moveWeb()
			time.AfterFunc(lostScanDelay+lostDelay+time.Second, func() { n.podsStale.Store(false) })
		},
		"policy edit after the scan": func(n *watchedNode) { n.moveWeb(); time.AfterFunc(lostScanDelay+time.Second, n.deny) },
	}), func(t *testing.T, n *watchedNode) {
		n.expectAfter(t, lostScanDelay+lostDelay-time.Millisecond, 0)
		n.expectAfter(t, 5*time.Second, 1)
		if left := n.table.snapshot(); len(left) > 0 {
			t.Errorf("got conntrack entries %v, want none", left)
		}
	})
}

func TestConnectionToIPThatMayBeInUseIsNotReset(t *testing.T) {
	next := webPod("web", remoteIP)
	next.Name, next.UID = "next", "next"
	forEachEvent(t, withAndWithoutPolicy(map[string]func(*watchedNode){
		"same IP":         func(n *watchedNode) { n.putPod(webPod("web")); n.putPod(webPod("web", remoteIP)) },
		"reboot":          (*watchedNode).rebootPeer,
		"first boot ID":   func(n *watchedNode) { n.bootPeer(""); n.bootPeer("first"); n.putPod(webPod("web")) },
		"same boot ID":    func(n *watchedNode) { n.bootPeer("first"); n.bootPeer("first"); n.putPod(webPod("web")) },
		"reused IP":       func(n *watchedNode) { n.moveWeb(); n.putPod(next) },
		"reused in time":  func(n *watchedNode) { n.moveWeb(); time.Sleep(lostScanDelay + lostDelay - time.Second); n.putPod(next) },
		"stale pods":      func(n *watchedNode) { n.podsStale.Store(true); n.moveWeb() },
		"API server down": func(n *watchedNode) { n.apiDown.Store(true); n.moveWeb() },
		"unknown namespace": func(n *watchedNode) {
			n.moveWeb()
			n.putPod(identity.Pod{Namespace: "new", Name: "next", Addresses: []netip.Addr{remoteIP}})
		},
		"announced IP":      func(n *watchedNode) { n.moveWeb(); n.announce() },
		"announced in time": func(n *watchedNode) { n.moveWeb(); time.Sleep(lostScanDelay + lostDelay - time.Second); n.announce() },
		"labels that wait longer than the announcement": func(n *watchedNode) { n.moveWeb(); n.withhold(remoteIP) },
		"mesh IP": func(n *watchedNode) { n.table.set(established(remoteMeshIP, unlistedIP)); n.rebootPeer() },
		"peer has the FIN": func(n *watchedNode) {
			n.table.set(func(c conntrack.Connection) conntrack.Connection { c.ClientClosedFirst = true; return c }(established(remoteIP, localIP)))
			n.moveWeb()
		},
	}), func(t *testing.T, n *watchedNode) {
		n.expectAfter(t, 10*time.Minute, 0)
		if len(n.table.snapshot()) == 0 {
			t.Error("got no conntrack entry, want it kept")
		}
	})
}

func TestPodsOfOneRebootShareAScan(t *testing.T) {
	forEachEvent(t, map[string]func(*watchedNode){"100 pods": func(n *watchedNode) {
		put := func(i, host int) {
			p := webPod("web", netip.AddrFrom4([4]byte{10, 244, 2, byte(host)}))
			p.Name = fmt.Sprint("web", i)
			n.putPod(p)
		}
		for i := range 100 {
			put(i, 10+i)
		}
		n.rebootPeer()
		for i := range 100 {
			time.Sleep(100 * time.Millisecond)
			put(i, 110+i)
		}
	}}, func(t *testing.T, n *watchedNode) {
		n.expectDumpsAfter(t, time.Minute, 1)
		n.expectDumpsAfter(t, time.Hour, 2)
	})
}
