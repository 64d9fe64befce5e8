// Package localpod compares the pods that the API server lists for a node with the node's attachments. It does no I/O.
//
// Input: a Node. Output: the problems of its pods, and the host ports that must be forwarded. StartTracker adds the
// pods whose CNI ADD keeps failing.
//
// Invariant: a missing attachment is an error only after a grace period, because a pod's status lags behind its
// sandbox. One that is missing when the agent starts has the severity unknown until then.
//
// Out of scope: watching pods (localpod/kube), and the state of an attachment's interface (cni/repair).
package localpod

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

const (
	remedyWaitForKubelet = "Run kith status --wait: the agent has just started, and the pod's status may be outdated."
	remedyAllowMirrorPod = "Kith needs the pod in the API server to know its policies. For a static pod, allow its mirror pod " +
		"(mirrorPodNamespaces, Pod Security admission, an existing namespace) or use hostNetwork."
)

// Pod is a pod of this node that uses the pod network and has not finished.
type Pod struct {
	Namespace, Name string
	UID             string
	// StaticUID is set for a mirror pod. It is the UID by which the runtime knows the static pod.
	StaticUID string
	Addresses []netip.Addr
	HostPorts []cni.HostPort
	// NeedsAttachment is false for a pod that is terminating, has no sandbox, or selects another default network with
	// Multus.
	NeedsAttachment bool
	// Ready is true if all containers are ready, and the pod is not terminating.
	Ready bool
	// ProbeRates has the TCP ports of the kubelet's probes and hooks, with their connections per second while the pod
	// is Ready.
	ProbeRates map[uint16]float64
}

// Matches reports whether p is the pod that the runtime names, and not another with the same name. The name alone
// decides if the runtime passes no UID.
func (p Pod) Matches(pod cni.Pod) bool {
	hasUID := pod.UID == "" || pod.UID == cmp.Or(p.StaticUID, p.UID)
	return p.Namespace == pod.Namespace && p.Name == pod.Name && hasUID
}

// Node is a snapshot of the local node's pods and attachments.
type Node struct {
	Pods        []Pod
	Attachments []cni.Attachment
	// CIDRs are the node's pod CIDRs, or empty while they are unknown.
	CIDRs         []netip.Prefix
	ReservedPorts cni.ReservedPorts
}

// attachmentOf returns the attachment that has the pod's name and one of the IPs in the pod's status.
func (n Node) attachmentOf(p Pod) (cni.Attachment, bool) {
	inStatus := func(addr netip.Addr) bool { return slices.Contains(p.Addresses, addr) }
	for _, a := range n.Attachments {
		if a.Pod.Namespace == p.Namespace && a.Pod.Name == p.Name && slices.ContainsFunc(a.Addresses, inStatus) {
			return a, true
		}
	}
	return cni.Attachment{}, false
}

// maxWaitingPods limits the result of WaitingPods. A runtime that cannot call the plugin fails every pod alike.
const maxWaitingPods = 8

// WaitingPods returns the first few pods that have neither an IP nor an attachment. The agent cannot tell whether such
// a pod waits for a volume or the container runtime cannot call the plugin, so the CLI reads the pod's Events.
//
// An attachment whose sandbox is gone does not count. It remains if a chained plugin fails both ADD and DEL.
func (n Node) WaitingPods(sandboxExists func(netns string) bool) (waiting []agentapi.PodReference) {
	for _, p := range n.Pods {
		attached := func(a cni.Attachment) bool {
			return a.Pod.Namespace == p.Namespace && a.Pod.Name == p.Name && sandboxExists(a.Netns)
		}
		if len(p.Addresses) == 0 && len(waiting) < maxWaitingPods && !slices.ContainsFunc(n.Attachments, attached) {
			waiting = append(waiting, agentapi.PodReference{Namespace: p.Namespace, Name: p.Name, UID: p.UID})
		}
	}
	return waiting
}

// PortForward is one host port of an attachment, in one address family.
type PortForward struct {
	cni.HostPort
	Network, ContainerID string
	PodIP                netip.Addr
}

// PortForwards returns the host ports of the pods whose ADD has finished, except those that Kith reserves.
func (n Node) PortForwards() []PortForward {
	var all []PortForward
	for _, p := range n.Pods {
		a, attached := n.attachmentOf(p)
		if !attached {
			continue
		}
		for _, port := range p.HostPorts {
			for _, addr := range a.Addresses {
				if n.ReservedPorts.ConfigKey(port) == "" && (!port.HostIP.IsValid() || port.HostIP.Is4() == addr.Is4()) {
					all = append(all, PortForward{HostPort: port, Network: a.Network, ContainerID: a.ContainerID, PodIP: addr})
				}
			}
		}
	}
	return all
}

// Checker finds the problems of a node's pods. The zero value is ready to use.
type Checker struct {
	firstCheck   time.Time
	missingSince map[string]time.Time
}

// Check returns the current problems, and the time at which the next grace period ends, or zero if none is running.
func (c *Checker) Check(n Node, now time.Time) (found []agentapi.Problem, next time.Time) {
	c.firstCheck = cmp.Or(c.firstCheck, now)
	missing := map[string]time.Time{}
	afterGrace := func(p agentapi.Problem) {
		since := cmp.Or(c.missingSince[p.Object], now)
		missing[p.Object] = since
		due := since.Add(problems.Of(p.Code).Grace)
		if !now.Before(due) {
			found = append(found, p)
			return
		}
		if next.IsZero() || due.Before(next) {
			next = due
		}
		// Without this, a new installation would look healthy while none of the existing pods has a network.
		if p.Code == agentapi.CodePodNotAttached && since.Equal(c.firstCheck) {
			p.Remedy = remedyWaitForKubelet
			found = append(found, problems.WithCause(p, agentapi.CauseUnconfirmed))
		}
	}
	for _, p := range n.Pods {
		found = append(found, n.reservedPortProblems(p)...)
		if _, attached := n.attachmentOf(p); attached || !p.NeedsAttachment || len(p.Addresses) == 0 {
			continue
		}
		afterGrace(problems.WithDefaults(agentapi.Problem{
			Code:   agentapi.CodePodNotAttached,
			Object: podObjectName(p.Namespace, p.Name),
			Detail: fmt.Sprintf("has the IP %s but no Kith interface, usually because another CNI plugin started it", p.Addresses[0]),
		}))
	}
	// Report only static pods. Any other pod that is missing from the API server is being terminated.
	for _, a := range n.Attachments {
		if a.Complete && isStaticPod(a.Pod) && !containsPod(n.Pods, a.Pod) {
			afterGrace(problems.WithDefaults(agentapi.Problem{
				Code:   agentapi.CodePodNetworkDamaged,
				Object: podObjectName(a.Pod.Namespace, a.Pod.Name),
				Detail: "this static pod has lost its mirror pod",
				Effect: "Its traffic is dropped.",
				Remedy: remedyAllowMirrorPod,
			}))
		}
	}
	c.missingSince = missing
	return append(found, n.outsideCIDRProblems()...), next
}

func (n Node) reservedPortProblems(p Pod) []agentapi.Problem {
	var all []agentapi.Problem
	for _, port := range p.HostPorts {
		if setting := n.ReservedPorts.ConfigKey(port); setting != "" {
			// This is only a warning, because one tenant's manifest must not fail the status of the whole cluster.
			all = append(all, problems.WithDefaults(agentapi.Problem{
				Code:   agentapi.CodeHostPortReserved,
				Object: podObjectName(p.Namespace, p.Name),
				Detail: fmt.Sprintf("hostPort %s is used by Kith", port),
				Remedy: "Use another hostPort, or change " + setting + " in Kith's configuration.",
			}))
		}
	}
	return all
}

func (n Node) outsideCIDRProblems() []agentapi.Problem {
	if len(n.CIDRs) == 0 {
		return nil
	}
	outside := func(addr netip.Addr) bool {
		return !slices.ContainsFunc(n.CIDRs, func(cidr netip.Prefix) bool { return cidr.Contains(addr) })
	}
	var all []agentapi.Problem
	for _, a := range n.Attachments {
		if i := slices.IndexFunc(a.Addresses, outside); i >= 0 {
			all = append(all, problems.WithDefaults(agentapi.Problem{
				Code:   agentapi.CodePodOutsideCIDR,
				Object: podObjectName(a.Pod.Namespace, a.Pod.Name),
				Detail: fmt.Sprintf("its IP %s is outside the node's current pod CIDRs %v", a.Addresses[i], n.CIDRs),
			}))
		}
	}
	return all
}

// isStaticPod reports whether the pod comes from the kubelet's manifests. Its UID is then a hash in hex, not the API
// server's UUID.
func isStaticPod(p cni.Pod) bool { return len(p.UID) == 32 && !strings.Contains(p.UID, "-") }

func containsPod(pods []Pod, pod cni.Pod) bool {
	return slices.ContainsFunc(pods, func(p Pod) bool { return p.Namespace == pod.Namespace && p.Name == pod.Name })
}

func podObjectName(namespace, name string) string { return "pod " + namespace + "/" + name }
