package fqdn

import (
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/policy/dns"
)

const (
	// problemFor is how long it stays a problem that a name server's answer passed unheard.
	problemFor = 10 * time.Minute
	// maxProblems is how many such problems are remembered at a time.
	maxProblems = 64
)

// unheardAnswers are the answers of name servers that lately passed unheard.
type unheardAnswers struct {
	log *slog.Logger
	mu  sync.Mutex
	at  map[dns.Unheard]time.Time // of a server any pod stands for all, of a busy pod any server
}

// note remembers one, and logs it unless something like it was a problem already.
func (p *unheardAnswers) note(u dns.Unheard) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	p.forget(now)
	like := func(k dns.Unheard) bool {
		return k.Busy == u.Busy && (u.Busy && k.Pod == u.Pod || !u.Busy && k.Server == u.Server)
	}
	for k := range p.at {
		if like(k) {
			p.at[k] = now
			return
		}
	}
	if len(p.at) >= maxProblems {
		return
	}
	p.at[u] = now
	p.log.Warn("DNS response not inspected", "problem", problemOf(u).String())
}

func (p *unheardAnswers) forget(now time.Time) {
	maps.DeleteFunc(p.at, func(_ dns.Unheard, at time.Time) bool { return now.Sub(at) > problemFor })
}

// problems are what somebody should look at, sorted.
func (p *unheardAnswers) problems() []agentapi.Problem {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.forget(time.Now())
	all := slices.SortedFunc(maps.Keys(p.at), func(a, b dns.Unheard) int {
		for _, pair := range [][2]netip.Addr{{a.Server, b.Server}, {a.Pod, b.Pod}} {
			if c := pair[0].Compare(pair[1]); c != 0 {
				return c
			}
		}
		return 0
	})
	var out []agentapi.Problem
	for _, u := range all {
		out = append(out, problemOf(u))
	}
	return out
}

func problemOf(u dns.Unheard) agentapi.Problem {
	if u.Busy {
		return agentapi.Problem{
			Code: agentapi.CodeDNSRateExceeded, Severity: agentapi.SeverityWarning,
			Detail: fmt.Sprintf("pod %s receives DNS responses faster than the agent inspects them", u.Pod),
			Effect: "FQDN policies may not allow all IPs that the pod resolves.",
			Remedy: "Reduce the pod's DNS query rate, for example by caching responses.",
		}
	}
	return agentapi.Problem{
		Code: agentapi.CodeDNSServerUntrusted, Severity: agentapi.SeverityWarning,
		Detail: fmt.Sprintf("pod %s uses the untrusted DNS server %s", u.Pod, u.Server),
		Effect: "FQDN policies do not allow the IPs that this server returns.",
		Remedy: "If pods should use this server, add it to policy.nameServers.",
	}
}
