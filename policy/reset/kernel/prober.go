// Package kernel sends probes and resets to the ends of connections, in the network namespace of the calling thread.
//
// Invariants:
//   - A segment bypasses netfilter only on a pod's veth or into the tunnel. All others pass the node's guards.
//   - Outside the tunnel, a segment has a pod's IP as its source only if the pod's own packets are not masqueraded.
//
// Out of scope: which ends to reset, and retries (package controller).
package kernel

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/internal/linux/sockdiag"
	"github.com/kithnet/kith/internal/linux/tcpprobe"
	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/reset"
)

// Prober chooses the path to each end, and sends segments on it.
type Prober struct {
	segments               *tcpprobe.Prober
	filter                 tcpprobe.Filter
	podCIDRs, noMasquerade []netip.Prefix
	linkIndexes            map[string]int // cached until the next call of Listen
}

// Open returns a Prober for a node with the given pod CIDRs. Its pods keep their IPs toward noMasquerade.
func Open(podCIDRs, noMasquerade []netip.Prefix) (*Prober, error) {
	segments, err := tcpprobe.Open()
	return &Prober{segments: segments, podCIDRs: podCIDRs, noMasquerade: noMasquerade, linkIndexes: map[string]int{}}, err
}

// Close closes the Prober, and makes Read return an error.
func (p *Prober) Close() error { return p.segments.Close() }

// Listen makes Read return the responses of all the given ends. added has those that are new since the last call.
func (p *Prober) Listen(all map[reset.Socket]bool, added []reset.Socket) error {
	clear(p.linkIndexes)
	updateFilter(&p.filter, all, added)
	return p.segments.Listen(&p.filter)
}

// updateFilter adds ends to a filter. A filter cannot remove an end, so it is rebuilt once most of its ends are gone.
// The work per end is then constant.
func updateFilter(f *tcpprobe.Filter, all map[reset.Socket]bool, added []reset.Socket) {
	if f.Len()+len(added) > 2*len(all) {
		*f = tcpprobe.Filter{}
		added = slices.Collect(maps.Keys(all))
	}
	for _, s := range added {
		f.Add(tcpprobe.Connection(s))
	}
}

// Read waits for the next response. It may run concurrently with the other methods, on any thread.
func (p *Prober) Read() (reset.ProbeResponse, error) {
	r, err := p.segments.Read()
	return reset.ProbeResponse{Socket: reset.Socket(r.Connection), IsOpen: r.IsOpen, IsNew: r.IsNew, NextSeq: r.NextSeq}, err
}

// Probe asks an end for its sequence number. pod is the local pod that has the end, or nil.
func (p *Prober) Probe(e reset.End, pod *cni.Attachment) (reset.ProbeOutcome, error) {
	path, err := p.pathTo(e.Socket, pod)
	switch {
	case errors.Is(err, errOwnSocket):
		if existed, err := sockdiag.AbortTCP(e.Local, e.Remote); !existed {
			return reset.Unreachable, err
		}
		return reset.Aborted, nil
	case errors.Is(err, errNoPath):
		return reset.Unreachable, nil
	case err != nil:
		return reset.ProbeSent, err
	case e.IsClient:
		return reset.ProbeSent, ignoreLoss(p.segments.ProbeClient(path, tcpprobe.Connection(e.Socket)))
	}
	return reset.ProbeSent, ignoreLoss(p.segments.ProbeServer(path, tcpprobe.Connection(e.Socket)))
}

// ignoreLoss returns nil for the errors of a packet that a firewall, a full queue or a vanishing interface has dropped.
func ignoreLoss(err error) error {
	if errno, _ := errors.AsType[unix.Errno](err); slices.Contains([]unix.Errno{unix.EPERM, unix.ENOBUFS, unix.EAGAIN, unix.ENETDOWN, unix.ENXIO, unix.ENOKEY}, errno) {
		return nil
	}
	return err
}

// Reset resets the end that has sent a response. pod is as for Probe.
func (p *Prober) Reset(r reset.ProbeResponse, pod *cni.Attachment) error {
	path, err := p.pathTo(r.Socket, pod)
	if err != nil {
		return err
	}
	return p.segments.Reset(path, tcpprobe.Connection(r.Socket), r.NextSeq)
}

var (
	// No probe can reach a socket of this node, because the guard drops a pod's IP on the loopback interface.
	errOwnSocket = errors.New("the socket belongs to this node")
	errNoPath    = errors.New("the connection's path no longer exists")
)

func (p *Prober) pathTo(s reset.Socket, pod *cni.Attachment) (tcpprobe.Path, error) {
	if pod != nil {
		return p.pathOnLink(pod.HostInterface, pod.PodMAC)
	}
	// A pod keeps its IP on the way to an egress gateway, whose routes need the mark.
	var mark uint32
	isFromPod := supernet.AnyContains(p.podCIDRs, s.Remote.Addr())
	if isFromPod {
		mark = overlay.EgressMark
	}
	link, err := netwalk.OutgoingInterfaceForMark(unix.IPPROTO_TCP, s.Remote.Port(), s.Local, mark)
	switch {
	case netwalk.IsUnroutable(err):
		return tcpprobe.Path{}, errNoPath
	case err != nil:
		return tcpprobe.Path{}, err
	case link == "lo":
		return tcpprobe.Path{}, errOwnSocket
	case isFromPod && slices.Contains(compile.Devices[:], link):
		return p.pathOnLink(link, cni.MAC{})
	case supernet.AnyContains(p.podCIDRs, s.Local.Addr()), isFromPod && !supernet.AnyContains(p.noMasquerade, s.Local.Addr()):
		return tcpprobe.Path{}, errNoPath
	}
	return tcpprobe.Path{}, nil
}

func (p *Prober) pathOnLink(name string, receiver cni.MAC) (tcpprobe.Path, error) {
	if index, known := p.linkIndexes[name]; known {
		return tcpprobe.Path{Link: index, MAC: receiver}, nil
	}
	link, err := netlink.LinkByName(name)
	if _, isDeleted := errors.AsType[netlink.LinkNotFoundError](err); isDeleted {
		return tcpprobe.Path{}, errNoPath
	}
	if err != nil {
		return tcpprobe.Path{}, fmt.Errorf("find %s: %w", name, err)
	}
	p.linkIndexes[name] = link.Attrs().Index
	return tcpprobe.Path{Link: link.Attrs().Index, MAC: receiver}, nil
}
