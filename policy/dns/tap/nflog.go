package tap

import (
	"bytes"
	"context"
	"math"
	"net/netip"
	"time"

	"github.com/kithnet/kith/internal/nfnetlink"
	"github.com/kithnet/kith/policy/dns"
)

// The NFLOG groups that deliver DNS responses to the tap: one for held responses, which the kernel drops and the tap
// must forward, and one for copies of responses that were not held.
const (
	heldGroup = 7953
	copyGroup = 7954
)

const (
	// heldBufferBytes, which the kernel doubles, fits all responses that can be held at once. An overflow would lose
	// responses.
	heldBufferBytes = 33 << 20
	// copyBufferBytes can be small, because an overflow only means that some responses are not inspected.
	copyBufferBytes = 1 << 20
)

// capturedResponse is a DNS response received through NFLOG on its way to a pod's interface. If held is true, the
// kernel dropped the original and the tap must forward this copy.
type capturedResponse struct {
	packet    []byte
	ifindex   int
	held      bool
	pod       netip.Addr
	logPrefix string
}

// responseSocket is an NFLOG socket that receives the DNS responses of one group.
type responseSocket struct {
	*nfnetlink.Log
	held bool
}

// openResponseSocket subscribes to an NFLOG group, with full packet copies, no batching and the group's buffer size.
func openResponseSocket(group uint16) (*responseSocket, error) {
	o := nfnetlink.LogOptions{Group: group, Buffer: copyBufferBytes, CopyBytes: math.MaxUint16, Batch: 1}
	if group == heldGroup {
		o.Buffer = heldBufferBytes
	}
	log, err := nfnetlink.OpenLog(o)
	if err != nil {
		return nil, err
	}
	return &responseSocket{log, group == heldGroup}, nil
}

// read returns copies of the next responses. It blocks like nfnetlink.Log.Read.
func (s *responseSocket) read(ctx context.Context, until time.Time) ([]capturedResponse, error) {
	packets, err := s.Read(ctx, until)
	var out []capturedResponse
	for _, p := range packets {
		if _, pod, ok := dns.Ends(p.Payload); ok {
			out = append(out, capturedResponse{packet: bytes.Clone(p.Payload), ifindex: p.OutInterface, held: s.held, pod: pod, logPrefix: p.Prefix})
		}
	}
	return out, err
}
