package tap

import (
	"bytes"
	"context"
	"math"
	"net/netip"
	"time"

	"github.com/kithnet/kith/policy/dns"
	"github.com/kithnet/kith/policy/internal/nfnetlink"
)

// The numbers under which answers are copied to us: those that wait for us, and all others.
const (
	heldGroup = 7953
	copyGroup = 7954
)

const (
	// heldBuffer has room for all that may wait, the kernel doubles it: a copy that is lost is an answer that is lost.
	heldBuffer = 33 << 20
	// copyBuffer has room for some: a copy that is lost is not heard, and nothing else.
	copyBuffer = 1 << 20
)

// answer is a copy of one, on its way out by a link to a pod. Held is one that was taken out of the way.
type answer struct {
	packet []byte
	link   int
	held   bool
	pod    netip.Addr
	note   string
}

// copies are a socket that gets them.
type copies struct {
	*nfnetlink.Log
	held bool
}

// openCopies asks for whole packets, each at once, with the buffer that the group needs.
func openCopies(group uint16) (*copies, error) {
	o := nfnetlink.LogOptions{Group: group, Buffer: copyBuffer, CopyBytes: math.MaxUint16, Batch: 1}
	if group == heldGroup {
		o.Buffer = heldBuffer
	}
	log, err := nfnetlink.OpenLog(o)
	if err != nil {
		return nil, err
	}
	return &copies{log, group == heldGroup}, nil
}

// read returns the next answers, in memory of their own. It waits as nfnetlink.Log.Read does.
func (c *copies) read(ctx context.Context, until time.Time) ([]answer, error) {
	packets, err := c.Read(ctx, until)
	var out []answer
	for _, p := range packets {
		if _, pod, ok := dns.Ends(p.Payload); ok {
			out = append(out, answer{packet: bytes.Clone(p.Payload), link: p.OutInterface, held: c.held, pod: pod, note: p.Prefix})
		}
	}
	return out, err
}
