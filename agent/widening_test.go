package agent

import (
	"strings"
	"testing"

	"github.com/kithnet/kith/policy/nodefirewall"
	"github.com/kithnet/kith/policy/nodefirewall/firewalltest"
)

func TestWidenedObjectGetsOneEvent(t *testing.T) {
	before := firewalltest.NodeFirewall(t, "web", "ingress: [{from: [192.0.2.0/24], ports: [{port: 80}]}]")
	after := firewalltest.NodeFirewall(t, "web", "ingress: [{ports: [{port: 80}]}]")
	after.UID, after.Generation = before.UID, before.Generation+1
	var log wideningLog
	for _, o := range []nodefirewall.NodeFirewall{before, after, after} {
		log.observe([]nodefirewall.NodeFirewall{o}, nil)
	}
	if got := log.events(); len(got) != 1 || got[0].Object.Name != "web" || !strings.Contains(got[0].Note, "all clients") {
		t.Errorf("got %+v, want one Event on web about all clients", got)
	}
}
