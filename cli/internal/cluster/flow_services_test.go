package cluster

import (
	"net/netip"
	"testing"

	"github.com/kithnet/kith/policy/flow"
)

func TestIngressDenialGetsServiceOnlyFromItsOwnCopy(t *testing.T) {
	denial := flow.Record{Node: "two", Direction: flow.Ingress, Verdict: flow.Denied, Source: flow.Endpoint{Port: 4000}}
	heard, other := denial, denial
	heard.FromNotice = true
	heard.Service, heard.ServiceName = netip.MustParseAddrPort("10.96.0.9:80"), "data/db"
	other.Source.Port++
	all := []flow.Record{denial, other, heard}
	copyServices(len(all), func(i int) *flow.Record { return &all[i] })
	if all[0].ServiceName != "data/db" || all[0].Service != heard.Service || all[1].ServiceName != "" {
		t.Errorf("got Services %q and %q, want data/db and none", all[0].ServiceName, all[1].ServiceName)
	}
}
