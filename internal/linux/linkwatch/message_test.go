package linkwatch

import (
	"encoding/binary"
	"syscall"
	"testing"

	"github.com/mdlayher/netlink"
	"golang.org/x/sys/unix"
)

func TestLinkIndexIsParsedPerMessageTypeAndZeroIfTruncated(t *testing.T) {
	seven := binary.NativeEndian.AppendUint32(nil, 7)
	withAttribute := func(header int, kind uint16, value []byte) []byte {
		data, err := netlink.MarshalAttributes([]netlink.Attribute{{Type: 99, Data: []byte{1}}, {Type: kind, Data: value}})
		if err != nil {
			t.Fatal(err)
		}
		return append(make([]byte, header), data...)
	}
	for kind, c := range map[uint16]struct {
		data []byte
		want int
	}{
		unix.RTM_NEWADDR:    {append(make([]byte, 4), seven...), 7},
		unix.RTM_DELROUTE:   {withAttribute(unix.SizeofRtMsg, unix.RTA_OIF, seven), 7},
		unix.RTM_NEWNETCONF: {withAttribute(sizeofNetconfMsg, attrNetconfIfindex, []byte{255, 255, 255, 255}), AllLinks},
	} {
		m := Message{Header: syscall.NlMsghdr{Type: kind}, Data: c.data}
		if got := m.Index(); got != c.want {
			t.Errorf("type %d: index %d, want %d", kind, got, c.want)
		}
		for size := range c.data {
			if m.Data = c.data[:size]; m.Index() != 0 {
				t.Errorf("type %d truncated to %d bytes: index %d", kind, size, m.Index())
			}
		}
	}
}
