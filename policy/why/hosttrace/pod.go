package hosttrace

import (
	"context"
	"fmt"
	"net"
	"slices"

	"github.com/containernetworking/plugins/pkg/ns"
	"github.com/vishvananda/netlink"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/linux/netwalk"
	"github.com/kithnet/kith/internal/linux/nldump"
)

func nodeFacingSide(pod cni.Attachment) netwalk.Side {
	return netwalk.Side{Interfaces: []string{pod.IfName}, Multihomed: true}
}

// checkClient simulates a connection inside the network namespace of the client pod.
func (n Node) checkClient(ctx context.Context, pod cni.Attachment, c netwalk.Connection) agentapi.Check {
	return n.checkPod(ctx, agentapi.CheckSource, pod, netwalk.Connection{
		Protocol: c.Protocol, Source: c.Source, Dialed: c.Dialed, Target: c.Dialed, Client: netwalk.Side{Local: true}, Server: nodeFacingSide(pod),
	})
}

// checkServer simulates a connection inside the network namespace of the server pod.
func (n Node) checkServer(ctx context.Context, pod cni.Attachment, c netwalk.Connection) agentapi.Check {
	inside := netwalk.Connection{
		Protocol: c.Protocol, Source: c.Source, Dialed: c.Target, Target: c.Target, Client: nodeFacingSide(pod), Server: netwalk.Side{Local: true},
	}
	switch c.Source {
	case c.Dialed.Addr():
		if c.Dialed == c.Target {
			inside.Client = netwalk.Side{Local: true}
		}
	case c.Target.Addr(): // a pod that reaches itself through a Service is masqueraded to the node's IP
		inside.Source = addrOfSameFamily(n.Network().LocalNode().Addresses, c.Source)
	}
	return n.checkPod(ctx, agentapi.CheckDestination, pod, inside)
}

func (n Node) checkPod(ctx context.Context, kind agentapi.CheckKind, pod cni.Attachment, c netwalk.Connection) agentapi.Check {
	var checks []agentapi.Check
	err := ns.WithNetNSPath(pod.Netns, func(ns.NetNS) error {
		if reason := kernelBypassReason(pod); reason != "" {
			checks = append(checks, newCheck(kind, agentapi.CheckDiverted, "%s", reason))
		} else {
			checks = netwalk.Walk(c)
		}
		return nil
	})
	if err != nil {
		return newCheck(kind, agentapi.CheckUnknown, "cannot enter the pod's network namespace: %v", err)
	}
	if found, ok := firstNotPassed(checks); ok {
		found.Kind = kind
		found.Detail = fmt.Sprintf("inside pod %s/%s, %s", pod.Pod.Namespace, pod.Pod.Name, found.Detail)
		return found
	}
	if err := n.CheckLink(ctx, pod); err != nil {
		return newCheck(kind, agentapi.CheckUnknown, "the pod's interface was modified: %v", err)
	}
	return newCheck(kind, agentapi.CheckPassed, "the pod's interface, routes and firewall")
}

// kernelBypassReason explains why the pod's traffic may bypass the kernel's network stack in the calling thread's
// namespace, as with KubeVirt, Kata Containers and gVisor. It returns "" for an ordinary pod.
func kernelBypassReason(pod cni.Attachment) string {
	link, err := netlink.LinkByName(pod.IfName)
	if err != nil || link.Attrs().Flags&net.FlagUp == 0 {
		return "" // netwalk reports a missing or down interface later
	}
	links, _ := nldump.Links()
	if link.Attrs().MasterIndex != 0 || slices.ContainsFunc(links, func(l netlink.Link) bool {
		device, ok := l.(*netlink.Tuntap)
		return ok && device.Mode == netlink.TUNTAP_MODE_TAP
	}) {
		return "a bridge or TAP device suggests a virtual machine, which Kith cannot inspect"
	}
	addresses, err := nldump.Addresses(link, netlink.FAMILY_ALL)
	if err == nil && !slices.ContainsFunc(addresses, func(a netlink.Addr) bool { return a.IP.IsGlobalUnicast() }) {
		return pod.IfName + " has no IP address: it was removed, or a sandboxed runtime took it over"
	}
	return ""
}
