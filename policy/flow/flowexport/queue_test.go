package flowexport

import (
	"slices"
	"testing"

	"github.com/kithnet/kith/policy/flow"
)

func TestPortScanDisplacesNoDenialOfAPod(t *testing.T) {
	q := newQueue("n")
	q.add(slices.Repeat([]flow.Record{{Verdict: flow.Denied, Firewall: flow.TargetUnserved}}, 2*maxQueued))
	q.add([]flow.Record{{Verdict: flow.Denied, Protocol: "SCTP"}})
	if !slices.ContainsFunc(q.take(), func(r flow.Record) bool { return r.Protocol == "SCTP" }) {
		t.Error("the pod's record was lost")
	}
}
