package controller

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/reset"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/sim"
)

const testDelay = 30 * time.Second

var (
	localIP, remoteIP     = netip.MustParseAddr("10.244.1.5"), netip.MustParseAddr("10.244.2.5")
	outsideIP, unlistedIP = netip.MustParseAddr("192.0.2.9"), netip.MustParseAddr("172.17.0.1")
	remoteMeshIP          = netip.MustParseAddr("10.244.2.0")
)

type fakeConntrack struct {
	mu      sync.Mutex
	entries map[conntrack.EntryKey]conntrack.Connection
	dumps   atomic.Int32
}

func established(client, server netip.Addr) conntrack.Connection {
	from, to := netip.AddrPortFrom(client, 40000), netip.AddrPortFrom(server, 80)
	return conntrack.Connection{
		ClientIP: client, ServerIP: server, Client: from, Dialed: to, Server: to, TranslatedClient: from,
		SeenReply: true, Class: conntrack.TimeoutClass{Protocol: 6, State: 3},
	}
}

// set replaces all entries.
func (f *fakeConntrack) set(all ...conntrack.Connection) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.entries = map[conntrack.EntryKey]conntrack.Connection{}
	for _, c := range all {
		f.entries[conntrack.EntryKey{Attributes: fmt.Sprint(c.Client, c.Server)}] = c
	}
}

func (f *fakeConntrack) snapshot() map[conntrack.EntryKey]conntrack.Connection {
	f.mu.Lock()
	defer f.mu.Unlock()
	return maps.Clone(f.entries)
}

func (f *fakeConntrack) Each(do func(conntrack.Connection, func() conntrack.EntryKey)) error {
	f.dumps.Add(1)
	for name, c := range f.snapshot() {
		do(c, func() conntrack.EntryKey { return name })
	}
	return nil
}

func (f *fakeConntrack) FindTCP(from, to netip.AddrPort) (conntrack.Connection, conntrack.EntryKey, error) {
	for name, c := range f.snapshot() {
		if s := (reset.Socket{Local: from, Remote: to}); s == reset.ClientEnd(c).Socket || s == reset.ServerEnd(c).Socket {
			return c, name, nil
		}
	}
	return conntrack.Connection{}, conntrack.EntryKey{}, nil
}

func (f *fakeConntrack) Delete(names []conntrack.EntryKey) (int, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, name := range names {
		delete(f.entries, name)
	}
	return len(names), nil
}

// watchedNode is a node whose pod db admits the pod web of another node, which has a connection to it.
type watchedNode struct {
	*Watcher
	table                                                   fakeConntrack
	labelsWait, apiDown, writeFails, hasProxy               atomic.Bool
	podsStale                                               atomic.Bool
	readsMiss                                               atomic.Bool // reading a whole set misses its elements
	resetEnds, setReads, lookups, queries, judged, catchUps atomic.Int32

	compilerMu sync.Mutex
	compiler   *compile.Compiler
	lagging    []policy.Policy // the API server has them, and the watch delivers them only when it must catch up
	learned    []ruleset.ElementChange
	withheld   []netip.Addr
}

func webPod(app string, addresses ...netip.Addr) identity.Pod {
	return identity.Pod{Namespace: "shop", Name: "web", UID: "web", Node: "n2", Labels: map[string]string{"app": app}, Addresses: addresses}
}

func admitting(app string) policy.Policy {
	peer := policy.Peer{OwnNamespace: true, Pods: labels.SelectorFromSet(labels.Set{"app": app})}
	return policy.Policy{
		Namespace: "shop", Name: "db", Subject: labels.Everything(),
		Ingress: &policy.Rules{{Peers: []policy.Peer{peer}, AllPorts: true}}, Egress: &policy.Rules{},
	}
}

// networkWithPeer returns two nodes, of which the named one has remoteIP.
func networkWithPeer(name string) compile.Network {
	return compile.Network{Node: "n1", Nodes: []policy.Node{
		{Name: "n1", PodCIDRs: kithtest.Prefixes("10.244.1.0/24")},
		{Name: name, PodCIDRs: kithtest.Prefixes("10.244.2.0/24"), MeshIPs: []netip.Addr{remoteMeshIP}},
	}}
}

func startWatchedNode(t *testing.T) *watchedNode {
	n := startWithPeer(t, webPod("web", remoteIP))
	time.Sleep(time.Minute)
	return n
}

// newWatchedNode returns a running node whose compiler is empty.
func newWatchedNode(t *testing.T) *watchedNode {
	n := &watchedNode{compiler: compile.NewCompiler()}
	n.Watcher = NewWatcher(WatcherOptions{
		Log: slog.New(slog.DiscardHandler), Delay: testDelay, Conntrack: &n.table, CatchUp: n.catchUp,
		Rules: Rules{
			Enforcer: n, WithTable: n.look, DomainElements: n.readSet,
			HasPendingLabels: func(pod identity.PodKey) bool {
				if pod.Name == "db" {
					n.judged.Add(1)
				}
				return n.labelsWait.Load()
			},
			WithheldIPs: func() []netip.Addr { return n.withheld },
			OwnIPs:      func() ([]netip.Addr, error) { return []netip.Addr{unlistedIP}, nil },
		},
		PodsConfirmed: func() time.Time { return map[bool]time.Time{false: time.Now()}[n.podsStale.Load()] },
		IsProxied:     func(reset.Socket) bool { return n.hasProxy.Load() },
		Reset:         func(_ reset.Cause, ends []reset.End) { n.resetEnds.Add(int32(len(ends))) },
	})
	go n.Run(t.Context())
	return n
}

func startWithPeer(t *testing.T, peer identity.Pod) *watchedNode {
	n := newWatchedNode(t)
	n.table.set(established(remoteIP, localIP))
	n.change(func(c *compile.Compiler) {
		c.SetNetwork(networkWithPeer("n2"))
		c.PutNamespace(identity.Namespace{Name: "shop"})
		c.PutPod(identity.Pod{Namespace: "shop", Name: "db", UID: "db"})
		c.PutAttachment(compile.Attachment{Pod: identity.PodKey{Namespace: "shop", Name: "db"}, Interface: "kith-0000000001", Addresses: []netip.Addr{localIP}})
		c.PutPod(peer)
		c.PutPolicy(admitting("web"))
	})
	return n
}

func (n *watchedNode) Query(_ context.Context, query func(*compile.Compiler)) error {
	n.compilerMu.Lock()
	defer n.compilerMu.Unlock()
	n.queries.Add(1)
	query(n.compiler)
	return nil
}

func (n *watchedNode) TransactionCount() (uint64, bool) { return 0, !n.writeFails.Load() }

func (n *watchedNode) look(use func(sim.Table) error) error {
	n.compilerMu.Lock()
	defer n.compilerMu.Unlock()
	rules := n.compiler.Ruleset()
	for _, e := range n.learned {
		if set := rules.Sets[e.Set]; set != nil {
			set.Elements = map[ruleset.Key]ruleset.Value{e.Key: {}}
		}
	}
	return use(countingTable{compiletest.MemoryTable(rules), &n.lookups})
}

type countingTable struct {
	sim.Table
	lookups *atomic.Int32
}

func (t countingTable) Lookup(set ruleset.SetSpec, key string) (ruleset.Value, bool, error) {
	t.lookups.Add(1)
	return t.Table.Lookup(set, key)
}

// readSet is called during look.
func (n *watchedNode) readSet(name string) (domainElements, error) {
	n.setReads.Add(1)
	elements := domainElements{}
	for _, e := range n.learned {
		if e.Set == name && !n.readsMiss.Load() {
			elements[e] = time.Hour
		}
	}
	return elements, nil
}

func (n *watchedNode) catchUp(context.Context, []identity.PodKey) error {
	n.catchUps.Add(1)
	if n.apiDown.Load() {
		return errors.New("connection refused")
	}
	n.change(func(c *compile.Compiler) {
		for _, p := range n.lagging {
			c.PutPolicy(p)
		}
	})
	return nil
}

func (n *watchedNode) change(change func(*compile.Compiler)) {
	n.compilerMu.Lock()
	defer n.compilerMu.Unlock()
	change(n.compiler)
	n.compiler.SetTime(time.Now())
	n.compiler.Commit()
	n.Committed(n.compiler.Revocations())
}

func (n *watchedNode) put(p policy.Policy)   { n.change(func(c *compile.Compiler) { c.PutPolicy(p) }) }
func (n *watchedNode) putPod(p identity.Pod) { n.change(func(c *compile.Compiler) { c.PutPod(p) }) }
func (n *watchedNode) deny()                 { n.put(admitting("other")) }

func (n *watchedNode) deleteWeb() {
	n.change(func(c *compile.Compiler) { c.DeletePod(webPod("").Key()) })
}

func (n *watchedNode) releaseWeb() {
	n.change(func(c *compile.Compiler) {
		c.PutAnnouncement(identity.Announcement{Node: "n2", Addresses: []netip.Addr{remoteIP}, Sequence: 1, Expires: time.Now().Add(time.Minute)})
	})
}

func (n *watchedNode) startTrial() {
	p := admitting("other")
	p.OnTrial, p.Window.Until = true, time.Now().Add(time.Hour)
	n.put(p)
}

// allowDomain replaces the policy with one for a domain. The pod's only connection is to an IP of *.old.example.
func (n *watchedNode) allowDomain(name policy.Domain) {
	n.table.set(established(localIP, outsideIP))
	p := admitting("web")
	p.Egress = &policy.Rules{{Peers: []policy.Peer{{Domains: []policy.Domain{name}}}, AllPorts: true}}
	client := compile.DNSClient{Namespace: "shop", Addresses: []netip.Addr{localIP}, NamespaceDomains: []policy.Domain{"*.old.example"}}
	n.change(func(c *compile.Compiler) {
		n.learned = []ruleset.ElementChange{compile.OpenConnectionElement(client.AnswerElements("www.old.example", outsideIP)[0])}
		c.PutPolicy(p)
	})
}

func (n *watchedNode) expectAfter(t *testing.T, wait time.Duration, want int32) {
	t.Helper()
	time.Sleep(wait)
	if got := n.resetEnds.Load(); got != want {
		t.Fatalf("got %d reset ends, want %d", got, want)
	}
}

func (n *watchedNode) expectDumpsAfter(t *testing.T, wait time.Duration, want int32) {
	t.Helper()
	time.Sleep(wait)
	if got := n.table.dumps.Load(); got != want {
		t.Fatalf("got %d dumps, want %d", got, want)
	}
}

func forEachEvent(t *testing.T, events map[string]func(*watchedNode), check func(*testing.T, *watchedNode)) {
	for name, event := range events {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := startWatchedNode(t)
				n.table.dumps.Store(0)
				event(n)
				check(t, n)
			})
		})
	}
}

func TestLastingDenialIsResetAfterTheDelay(t *testing.T) {
	forEachEvent(t, map[string]func(*watchedNode){
		"policy":             (*watchedNode).deny,
		"relabeled peer":     func(n *watchedNode) { n.putPod(webPod("quarantined", remoteIP)) },
		"pod on a dead node": (*watchedNode).deleteWeb,
		"replaced domain":    func(n *watchedNode) { n.allowDomain("*.new.example") },
		"confirmed trial":    func(n *watchedNode) { n.startTrial(); time.Sleep(time.Minute); n.deny() },
		"expired entry":      func(n *watchedNode) { n.deny(); time.AfterFunc(10*time.Second, func() { n.table.set() }) },
		"second denial": func(n *watchedNode) {
			n.deny()
			time.Sleep(20 * time.Second)
			n.put(admitting("web"))
			time.Sleep(time.Second)
			n.deny()
		},
		"late identity": func(n *watchedNode) {
			n.putPod(webPod("web"))
			n.deny()
			time.Sleep(time.Minute)
			n.putPod(webPod("web", remoteIP))
		},
		"steady edits": func(n *watchedNode) {
			for i := range 32 {
				time.AfterFunc(time.Duration(i)*time.Second, func() { n.put(admitting(fmt.Sprint("other", i))) })
			}
		},
	}, func(t *testing.T, n *watchedNode) {
		n.expectAfter(t, testDelay-time.Millisecond, 0)
		n.expectAfter(t, 3*time.Second, 2)
		if left := n.table.snapshot(); len(left) > 0 {
			t.Errorf("got conntrack entries %v, want none", left)
		}
	})
}

func TestConnectionThatMayBeHealthyIsNotReset(t *testing.T) {
	forEachEvent(t, map[string]func(*watchedNode){
		"brief denial":                    func(n *watchedNode) { n.deny(); time.Sleep(testDelay - time.Second); n.put(admitting("web")) },
		"audit mode":                      func(n *watchedNode) { p := admitting("other"); p.Mode = policy.Audit; n.put(p) },
		"trial":                           (*watchedNode).startTrial,
		"missing identity":                func(n *watchedNode) { n.putPod(webPod("web")); n.deny() },
		"waiting labels":                  func(n *watchedNode) { n.deny(); time.Sleep(testDelay - time.Second); n.labelsWait.Store(true) },
		"API server down":                 func(n *watchedNode) { n.apiDown.Store(true); n.deny() },
		"failed write":                    func(n *watchedNode) { n.writeFails.Store(true); n.deny() },
		"transparent proxy":               func(n *watchedNode) { n.hasProxy.Store(true); n.deny() },
		"expired answer":                  func(n *watchedNode) { n.allowDomain("*.old.example") },
		"answer that a scan missed":       func(n *watchedNode) { n.readsMiss.Store(true); n.allowDomain("*.old.example") },
		"labels that wait from the start": func(n *watchedNode) { n.labelsWait.Store(true); n.deny() },
		"trial that suspends the admitting policy": func(n *watchedNode) {
			suspended := admitting("web")
			suspended.Name, suspended.OnTrial, suspended.Window.From = "suspended", true, time.Now().Add(time.Hour)
			n.put(suspended)
			n.deny()
		},
		"lagging watch": func(n *watchedNode) {
			n.change(func(*compile.Compiler) { n.lagging = []policy.Policy{admitting("web")} })
			n.deny()
		},
		"connections of the node": func(n *watchedNode) {
			n.table.set(established(unlistedIP, localIP), established(outsideIP, unlistedIP))
			n.deny()
		},
		"deleted Node": func(n *watchedNode) {
			n.table.set(established(unlistedIP, localIP))
			n.change(func(c *compile.Compiler) { c.SetNetwork(compile.Network{Node: "n1"}) })
		},
	}, func(t *testing.T, n *watchedNode) { n.expectAfter(t, 10*time.Minute, 0) })
}

func TestDeniedConnectionIsResetOnceNothingCanSaveIt(t *testing.T) {
	denyAndForget := func(n *watchedNode) { n.deny(); time.Sleep(10 * time.Second); n.table.set() }
	forEachEvent(t, map[string]func(*watchedNode){
		"to the own node": func(n *watchedNode) { n.table.set(established(localIP, unlistedIP)); n.deny(); time.Sleep(testDelay) },
		"local DEL":       func(n *watchedNode) { denyAndForget(n); n.Deleting([]netip.Addr{localIP}) },
		"remote DEL":      func(n *watchedNode) { denyAndForget(n); n.releaseWeb() },
		"pending labels are confirmed after conntrack forgot": func(n *watchedNode) {
			waiting := webPod("web", remoteIP)
			waiting.PendingLabels = &identity.Labels{}
			n.labelsWait.Store(true)
			n.putPod(waiting)
			time.Sleep(time.Minute)
			n.table.set()
			n.labelsWait.Store(false)
			n.putPod(webPod("other", remoteIP))
			time.Sleep(testDelay)
		},
		"API server returns": func(n *watchedNode) {
			n.apiDown.Store(true)
			n.deny()
			time.Sleep(2 * time.Hour)
			n.apiDown.Store(false)
			time.Sleep(retryDelay)
		},
	}, func(t *testing.T, n *watchedNode) { n.expectAfter(t, time.Second, 2) })
}

func TestRolloutAndUnrelatedPolicyCauseNoDump(t *testing.T) {
	forEachEvent(t, map[string]func(*watchedNode){
		"deletion":         func(n *watchedNode) { n.releaseWeb(); n.deleteWeb() },
		"force deletion":   func(n *watchedNode) { n.deleteWeb(); time.Sleep(3 * time.Second); n.releaseWeb() },
		"new pod":          func(n *watchedNode) { p := webPod("web", remoteIP.Next()); p.Name = "next"; n.putPod(p) },
		"unrelated policy": func(n *watchedNode) { p := admitting("web"); p.Namespace = "other"; n.put(p) },
		"label that no selector reads": func(n *watchedNode) {
			p := webPod("web", remoteIP)
			p.Labels["version"] = "2"
			n.putPod(p)
		},
		"namespace label that no selector reads": func(n *watchedNode) {
			n.change(func(c *compile.Compiler) {
				c.PutNamespace(identity.Namespace{Name: "shop", Labels: map[string]string{"team": "a"}})
			})
		},
		"deletion after the status lost its IP": func(n *watchedNode) { n.putPod(webPod("web")); n.deleteWeb() },
		"successor with the same name": func(n *watchedNode) {
			n.releaseWeb()
			n.putPod(webPod("web"))
			next := webPod("web", remoteIP.Next())
			next.UID = "next"
			n.putPod(next)
		},
	}, func(t *testing.T, n *watchedNode) { n.expectDumpsAfter(t, time.Hour, 0) })
}
