package tap

import (
	"bytes"
	"context"
	"math"
	"net/netip"
	"time"

	"github.com/kithnet/kith/internal/linux/nfnetlink"
	"github.com/kithnet/kith/policy/fqdn/dns"
)

// The NFLOG groups that deliver DNS responses to the tap. heldGroup carries held responses: the kernel drops the
// original, and the tap forwards its copy after inspection. copyGroup carries copies of responses that the kernel
// delivers itself.
const (
	heldGroup = 7953
	copyGroup = 7954
)

const (
	// heldSocketRcvBufBytes is the receive buffer size of the socket for held responses. The kernel doubles the value,
	// and the result fits all responses that the rate limit allows to be held at once. An overflow would lose
	// responses.
	heldSocketRcvBufBytes = 33 << 20
	// copySocketRcvBufBytes is the receive buffer size of the socket for copies. An overflow only means that some
	// responses are not inspected, but one namespace's burst must not cause it.
	copySocketRcvBufBytes = 8 << 20
)

// capturedResponse is a DNS response received through NFLOG on its way to a pod's interface. If held is true, the
// kernel dropped the original and the tap must forward this copy.
type capturedResponse struct {
	packet    []byte
	ifindex   int
	held      bool
	pod       netip.Addr
	namespace string // of the pod; set when the response is queued
	logPrefix string
}

// responseSocket is an NFLOG socket that receives the DNS responses of one group.
type responseSocket struct {
	*nfnetlink.Log
	receivesHeld bool
}

// openResponseSocket subscribes to an NFLOG group, with full packet copies, no batching and the group's buffer size.
func openResponseSocket(group uint16) (*responseSocket, error) {
	o := nfnetlink.LogOptions{Group: group, Buffer: copySocketRcvBufBytes, CopyBytes: math.MaxUint16, Batch: 1}
	if group == heldGroup {
		o.Buffer = heldSocketRcvBufBytes
	}
	log, err := nfnetlink.OpenLog(o)
	if err != nil {
		return nil, err
	}
	return &responseSocket{log, group == heldGroup}, nil
}

// read returns the next responses, copied out of the socket's buffer. Like nfnetlink.Log.Read, it blocks until a
// response arrives, the deadline passes or ctx is canceled.
func (s *responseSocket) read(ctx context.Context, deadline time.Time) ([]capturedResponse, error) {
	packets, err := s.Read(ctx, deadline)
	var out []capturedResponse
	for _, p := range packets {
		if _, pod, ok := dns.PacketIPs(p.Payload); ok {
			out = append(out, capturedResponse{packet: bytes.Clone(p.Payload), ifindex: p.OutInterface, held: s.receivesHeld, pod: pod, logPrefix: p.Prefix})
		}
	}
	return out, err
}
