package flow

import (
	"net/netip"
	"testing"
)

func TestIngressDenialGetsServiceOnlyFromItsOwnCopy(t *testing.T) {
	denial := Record{Node: "two", Direction: Ingress, Verdict: Denied, Source: Endpoint{Port: 4000}}
	heard, other := denial, denial
	heard.FromNotice = true
	heard.Service, heard.ServiceName = netip.MustParseAddrPort("10.96.0.9:80"), "data/db"
	other.Source.Port++
	all := []Record{denial, other, heard}
	CopyServices(len(all), func(i int) *Record { return &all[i] })
	if all[0].ServiceName != "data/db" || all[0].Service != heard.Service || all[1].ServiceName != "" {
		t.Errorf("got Services %q and %q, want data/db and none", all[0].ServiceName, all[1].ServiceName)
	}
}
