package agent

import (
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/internal/hostnet/netwalk"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay"
)

// reversePathResultLifetime is how long the result of a search is reused, because a search lists all nftables chains.
// The result expires by time, because iptables-legacy sends no notifications.
const reversePathResultLifetime = 30 * time.Second

// reversePathReporter reports the reverse path checks of other firewalls that break node encryption, sites or egress
// gateways. The zero value is ready to use.
type reversePathReporter struct {
	mu       sync.Mutex
	samples  []netwalk.ReversePathSample
	searched time.Time
	found    []agentapi.Problem
}

func (r *reversePathReporter) diagnostics(mesh overlay.Mesh) []agentapi.Problem {
	r.mu.Lock()
	defer r.mu.Unlock()
	if samples := reversePathSamples(mesh); !slices.Equal(samples, r.samples) || time.Since(r.searched) > reversePathResultLifetime {
		r.samples, r.searched = samples, time.Now()
		r.found = reversePathProblems(samples)
	}
	return slices.Clone(r.found)
}

func reversePathProblems(samples []netwalk.ReversePathSample) (found []agentapi.Problem) {
	rules, err := netwalk.FindReversePathConflicts(samples)
	if err != nil {
		return []agentapi.Problem{{Code: agentapi.CodeReversePathConflict, Severity: agentapi.SeverityUnknown, Detail: err.Error()}}
	}
	for _, rule := range rules {
		found = append(found, problems.ReversePathConflict(rule))
	}
	return found
}

// reversePathSamples returns, for each IP family, a sample of the traffic from tunneled node IPs and one of the replies
// from egress gateways. A feature without routes has no sample.
func reversePathSamples(mesh overlay.Mesh) (samples []netwalk.ReversePathSample) {
	add := func(s netwalk.ReversePathSample) {
		isAlike := func(o netwalk.ReversePathSample) bool {
			return o.Source.Is4() == s.Source.Is4() && o.TunnelOnly == s.TunnelOnly
		}
		if s.Source.Is4() == s.Destination.Is4() && !slices.ContainsFunc(samples, isAlike) {
			samples = append(samples, s)
		}
	}
	for _, r := range mesh.Routes {
		switch r.Table {
		case overlay.LocalSiteTable, overlay.RemoteSiteTable:
			add(netwalk.ReversePathSample{Source: r.CIDR.Addr(), Destination: r.Src})
		case overlay.EgressTable:
			for _, own := range mesh.OwnAddresses() {
				add(netwalk.ReversePathSample{Source: r.CIDR.Addr(), Destination: own.Next(), TunnelOnly: true})
			}
		}
	}
	return samples
}
