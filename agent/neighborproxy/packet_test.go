package neighborproxy

import (
	"bytes"
	"net/netip"
	"testing"

	"github.com/kithnet/kith/cni"
)

// FuzzReply checks that, whatever frame a pod sends, a reply goes only to the pod's MAC address, and only if the frame
// contains the next hop's IP.
//
//kith:network
func FuzzReply(f *testing.F) {
	pods, to := []netip.Addr{netip.MustParseAddr("10.1.0.2"), netip.MustParseAddr("fd00::2")}, cni.MAC{2, 0, 0, 0, 0, 9}
	for _, pod := range pods {
		frame := make([]byte, 80)
		for _, field := range neighborProtocolFor(pod).requestFields {
			copy(frame[ethernetHeaderLen+field.offset:], field.value)
		}
		for n := range frame {
			f.Add(frame[:n:n])
		}
	}
	f.Fuzz(func(t *testing.T, frame []byte) {
		for _, pod := range pods {
			reply := neighborProtocolFor(pod).replyFrame(frame, to)
			if reply != nil && (!bytes.HasPrefix(reply, to[:]) || !bytes.Contains(frame, cni.Gateway(pod).AsSlice())) {
				t.Errorf("frame %x: got the reply %x, want none or one to the pod's MAC address", frame, reply)
			}
		}
	})
}
