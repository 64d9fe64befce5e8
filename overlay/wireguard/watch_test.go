package wireguard

import (
	"encoding/binary"
	"testing"

	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/linkwatch"
)

func TestOnlyRelevantRoutingRuleEventsTriggerReconcile(t *testing.T) {
	for _, tt := range []struct {
		name     string
		kind     uint16
		protocol byte
		priority uint32
		want     bool
	}{
		{"a foreign rule before Kith's", unix.RTM_NEWRULE, unix.RTPROT_BOOT, 69, true},
		{"the deletion of a foreign rule before Kith's", unix.RTM_DELRULE, unix.RTPROT_BOOT, 69, true},
		{"a foreign rule after Kith's", unix.RTM_NEWRULE, unix.RTPROT_BOOT, 5210, false},
		{"a rule of Kith's", unix.RTM_NEWRULE, byte(routeProtocol), 70, false},
		{"the deletion of a rule of Kith's", unix.RTM_DELRULE, byte(routeProtocol), 5, true},
	} {
		var m linkwatch.Message
		m.Header.Type = tt.kind
		m.Data = append(make([]byte, unix.SizeofRtMsg), nl.NewRtAttr(unix.FRA_PROTOCOL, []byte{tt.protocol}).Serialize()...)
		m.Data = append(m.Data, nl.NewRtAttr(unix.FRA_PRIORITY, binary.NativeEndian.AppendUint32(nil, tt.priority)).Serialize()...)
		if got := new(Device).affectedBy(m); got != tt.want {
			t.Errorf("%s: got %t, want %t", tt.name, got, tt.want)
		}
	}
}

func TestOnlyGlobalAddressesOfOtherLinksTriggerReconcile(t *testing.T) {
	d := &Device{}
	for i := range d.lanes {
		d.lanes[i] = &lane{}
	}
	for scope, want := range map[uint8]bool{unix.RT_SCOPE_UNIVERSE: true, unix.RT_SCOPE_LINK: false} {
		var m linkwatch.Message
		m.Header.Type = unix.RTM_NEWADDR
		m.Data = (&nl.IfAddrmsg{IfAddrmsg: unix.IfAddrmsg{Scope: scope, Index: 7}}).Serialize()
		if got := d.affectedBy(m); got != want {
			t.Errorf("scope %d: got %t, want %t", scope, got, want)
		}
	}
}
