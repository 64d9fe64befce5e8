package observe

import (
	"maps"
	"net/netip"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/flow"
)

// LocalPod describes a pod of this node.
type LocalPod struct {
	Namespace string
	Ready     bool
	// ProbeRates has the TCP ports to which the kubelet connects, with its connections per second while the pod is
	// Ready.
	ProbeRates map[uint16]float64
}

const (
	// A list of pods is used for maxPodListAge. An unknown IP replaces it after minPodListAge.
	minPodListAge, maxPodListAge = 20 * time.Millisecond, time.Second
	// A port may get probeFactor times the connections that its probes explain. probeBurst covers the probes of a
	// container's restart, which the pod's status shows late.
	probeFactor, probeBurst = 1.02, 8
	// The kubelet opens a connection for each redirect. maxRedirects connections within redirectWindow after a probe
	// therefore belong to it. A longer window would hide a client whose timer runs in step with the probes.
	maxRedirects, redirectWindow = 2, 200 * time.Millisecond
	// minProbeRate lets the allowance recover for a port that only has a startup probe or a hook.
	minProbeRate = 1.0 / 60
)

// localPods caches Options.LocalPods, counts their denials, and tells the kubelet's probes from the node's other
// clients. Observer.mu must be held for all methods.
type localPods struct {
	list       func() map[netip.Addr]LocalPod // may be nil
	byIP       map[netip.Addr]LocalPod
	listedAt   time.Time
	allowances map[netip.AddrPort]*probeAllowance
	denials    map[string]flow.DenialCount // for each namespace in byIP
	// needsExactTimes is true while any allowance needs them. It may be read without Observer.mu.
	needsExactTimes atomic.Bool
}

// probeAllowance tracks how many connections to one port still count as probes.
type probeAllowance struct {
	limiter   *rate.Limiter
	lastProbe time.Time
	redirects int // since lastProbe
	// needsExactTimes is set once the port has had more connections than its probes explain. The time of a delayed
	// event cannot tell a redirect from another client.
	needsExactTimes bool
}

func (a *probeAllowance) take(e flow.ConntrackEvent) bool {
	if !e.Delayed && e.At.Sub(a.lastProbe) < redirectWindow && a.redirects < maxRedirects {
		a.redirects++
		return true
	}
	if e.Delayed && a.limiter.TokensAt(e.At) < probeBurst/2 {
		a.needsExactTimes = true
	}
	isProbe := a.limiter.AllowN(e.At, 1)
	if isProbe {
		a.lastProbe, a.redirects = e.At, 0
	}
	return isProbe
}

func (l *localPods) at(ip netip.Addr, now time.Time) LocalPod {
	_, known := l.byIP[ip]
	if age := now.Sub(l.listedAt).Abs(); age > maxPodListAge || !known && age > minPodListAge {
		l.refresh(now)
	}
	return l.byIP[ip]
}

// refresh lists the pods again, and forgets the state of those that are gone.
func (l *localPods) refresh(now time.Time) {
	if l.list == nil {
		return
	}
	l.byIP, l.listedAt = l.list(), now
	maps.DeleteFunc(l.allowances, func(port netip.AddrPort, _ *probeAllowance) bool { return !l.byIP[port.Addr()].Ready })
	needsExactTimes := false
	for _, a := range l.allowances {
		needsExactTimes = needsExactTimes || a.needsExactTimes
	}
	l.needsExactTimes.Store(needsExactTimes)
	denials := map[string]flow.DenialCount{}
	for _, p := range l.byIP {
		denials[p.Namespace] = l.denials[p.Namespace]
	}
	l.denials = denials
}

// namespaceOf returns the namespace of the local pod of e, or "" if it is unknown.
func (l *localPods) namespaceOf(e flow.KernelEvent) string {
	if e.Direction == flow.Egress {
		return l.at(e.Source.Addr(), e.At).Namespace
	}
	return l.at(e.Destination.Addr(), e.At).Namespace
}

// countAsProbe reports whether a new connection from the node to its pod counts as a probe. Nothing in a packet shows
// that, so a connection to a probed port counts unless there are more than the probes explain.
func (l *localPods) countAsProbe(e flow.ConntrackEvent) bool {
	pod := l.at(e.Destination.Addr(), e.At)
	if !pod.mayBeProbedBy(e.Connection) {
		return false
	}
	if !pod.Ready {
		return true // the kubelet probes more often then, and no proxy sends requests
	}
	if l.allowances == nil {
		l.allowances = map[netip.AddrPort]*probeAllowance{}
	}
	if l.allowances[e.Destination] == nil {
		perSecond := max(probeFactor*pod.ProbeRates[e.Destination.Port()], minProbeRate)
		l.allowances[e.Destination] = &probeAllowance{limiter: rate.NewLimiter(rate.Limit(perSecond), probeBurst)}
	}
	allowance := l.allowances[e.Destination]
	isProbe := allowance.take(e)
	if allowance.needsExactTimes {
		l.needsExactTimes.Store(true)
	}
	return isProbe
}

// mayBeProbedBy reports whether a connection from the pod's node may be the kubelet's. The kubelet uses no Service.
func (p LocalPod) mayBeProbedBy(c flow.Connection) bool {
	_, isProbed := p.ProbeRates[c.Destination.Port()]
	specIsUnknown := p.ProbeRates == nil
	return specIsUnknown || isProbed && c.Protocol == uint8(identity.TCP) && !c.Service.IsValid()
}
