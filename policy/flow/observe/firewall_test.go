package observe

import (
	"testing"

	"github.com/kithnet/kith/policy/flow"
)

func TestScanDisplacesOnlyRecordsOfUnservedPorts(t *testing.T) {
	o := New(Options{Memory: 8 << 20, CheckLogging: func() error { return nil }})
	o.AddFirewallRecords([]flow.Record{{Verdict: flow.Denied, Firewall: flow.TargetServed, Destination: flow.Endpoint{Port: 30080}}})
	for port := range uint16(10000) {
		o.AddFirewallRecords([]flow.Record{{Verdict: flow.Denied, Firewall: flow.TargetUnserved, Destination: flow.Endpoint{Port: port}}})
	}
	for q, want := range map[*flow.Query]int{{}: 0, {Firewall: true, Filter: flow.Filter{Port: 30080}}: 1, {Firewall: true, Filter: flow.Filter{Port: 1}}: 0} {
		got := 0
		if err := o.Read(t.Context(), *q, func(all []flow.Record) error { got += len(all); return nil }); err != nil || got != want {
			t.Errorf("%+v: got %d records (%v), want %d", q, got, err, want)
		}
	}
}
