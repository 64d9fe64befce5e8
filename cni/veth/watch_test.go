package veth

import (
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/internal/linux/linkwatch"
)

// FuzzMessages checks that no rtnetlink message makes the watch panic.
func FuzzMessages(f *testing.F) {
	w := &Watch{}
	w.namesByIndex.Store(&map[int]string{7: "kith-0123456789"})
	types := []uint16{
		unix.RTM_NEWLINK, unix.RTM_DELLINK, unix.RTM_NEWNEIGH, unix.RTM_DELNEIGH, unix.RTM_NEWROUTE, unix.RTM_DELROUTE, unix.RTM_NEWNETCONF,
	}
	f.Add([]byte{2, 0, 0, 0, 8, 0, 1, 0, 7, 0, 0, 0})
	f.Add(make([]byte, 64))
	f.Fuzz(func(_ *testing.T, data []byte) {
		for _, kind := range types {
			w.isRelevant(linkwatch.Message{Header: syscall.NlMsghdr{Type: kind, Flags: unix.NLM_F_REPLACE}, Data: data})
		}
	})
}
