package observe

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/flow"
)

// newObserverWithTable returns an Observer on the node of shop/web whose conntrack table has the given connections.
func newObserverWithTable(table ...flow.ConntrackEntry) *Observer {
	c := newShopCompiler()
	o := New(Options{
		Log: slog.New(slog.DiscardHandler), Node: "one", Memory: 16 << 20, CheckLogging: func() error { return nil }, ReadDenied: make(fakeNFLOG).listen,
		WithCompiler:   func(_ context.Context, query func(*compile.Compiler)) error { query(c); return nil },
		AwaitEnforcing: func(context.Context) error { return nil },
		DumpConntrack: func(handle func(flow.ConntrackEntry)) error {
			for _, entry := range table {
				handle(entry)
			}
			return nil
		},
	})
	o.SetNetwork(compile.Network{Nodes: []policy.Node{
		{Name: "one", PodCIDRs: kithtest.Prefixes("10.244.1.0/24"), Addresses: kithtest.Addrs("172.18.0.1")}, {Name: "two", PodCIDRs: kithtest.Prefixes("10.244.2.0/24")},
	}})
	return o
}

func openConnection(source, destination string) flow.ConntrackEntry {
	return flow.ConntrackEntry{Connection: deniedPacket(flow.Egress, source, destination).Connection, Answered: true, Open: true}
}

func TestConnectionsThatPrecedeTheAgentAreRecorded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		closed := openConnection("10.244.1.5:4000", "198.51.100.1:80")
		closed.Open = false
		o := newObserverWithTable(
			openConnection("10.244.1.5:4002", "10.244.2.7:5432"), openConnection("10.244.1.5:4001", "10.244.2.7:5432"), closed,
			openConnection("10.244.1.5:4000", "192.0.2.1:80"),     // denied by now
			openConnection("172.18.0.1:4000", "10.244.1.5:80"),    // from the pod's node
			openConnection("10.244.1.99:4000", "198.51.100.1:80"), // of no pod
		)
		go func() { _ = o.Run(t.Context()) }()
		time.Sleep(time.Second)
		var got []flow.Record
		if err := o.Read(t.Context(), flow.Query{}, func(all []flow.Record) error { got = all; return nil }); err != nil {
			t.Fatal(err)
		}
		if len(got) != 1 || !got[0].AlreadyOpen || got[0].Source.Port != 4001 || got[0].Destination.Pod != "db-0" {
			t.Errorf("got %+v, want one open connection to db-0", got)
		}
	})
}

func TestScanSummarizesExternalClientsButListsAllPods(t *testing.T) {
	var table []flow.ConntrackEntry
	for i := range 200 {
		table = append(table, openConnection(fmt.Sprintf("203.0.%d.1:4000", i), "10.244.1.5:80"))
	}
	var pods, external int
	err := newObserverWithTable(append(table, openConnection("10.244.2.7:4000", "10.244.1.5:80"))...).ScanOpen(t.Context(), func(all []Observation) {
		for _, o := range all {
			if o.Source.Owner != nil {
				pods++
			} else if len(o.OtherClientCIDRs) > 0 && supernet.Of(o.OtherClientCIDRs, o.OtherClientCIDRs[0].Addr()).Bits() >= 16 {
				external++
			}
		}
	})
	if err != nil || pods != 1 || external != maxExternalClients {
		t.Errorf("got %d pods, %d external clients and the error %v", pods, external, err)
	}
}

func TestScanKeepsTheNetworksOfUnlistedClientsApart(t *testing.T) {
	var table []flow.ConntrackEntry
	for i := range 200 {
		for _, network := range []string{"192.168.7", "198.51.100", "203.0.113"} {
			table = append(table, openConnection(fmt.Sprintf("%s.%d:4000", network, i), "10.244.1.5:80"))
		}
	}
	var got string
	err := newObserverWithTable(table...).ScanOpen(t.Context(), func(all []Observation) { got = fmt.Sprint(all[0].OtherClientCIDRs) })
	if want := "[192.168.7.0/24 198.51.100.0/24 203.0.113.0/24]"; got != want || err != nil {
		t.Errorf("got %s and the error %v, want %s", got, err, want)
	}
}

// TestConnectionsToOwnNodeAreRecorded covers a client of an API server on its own node, which needs a rule as soon as
// it moves to another node.
func TestConnectionsToOwnNodeAreRecorded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := newObserverWithTable(openConnection("10.244.1.5:4000", "172.18.0.1:6443"))
		go func() { _ = o.Run(t.Context()) }()
		o.enqueueConntrackEvents([]flow.ConntrackEvent{{At: time.Now(), Connection: openConnection("10.244.1.5:4001", "172.18.0.1:9100").Connection}}, 0)
		time.Sleep(time.Second)
		got := readRecordsAsText(t, o, flow.Query{})
		if strings.Count(got, "allowed at egress") != 2 || !strings.Contains(got, ":6443") || !strings.Contains(got, ":9100") {
			t.Errorf("got\n%s\nwant the open and the new connection", got)
		}
	})
}
