package fqdn

import (
	"cmp"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/policy/fqdn/dns"
)

const (
	// problemTTL is how long a problem is reported after the last DNS response that was not inspected.
	problemTTL = 10 * time.Minute
	// maxProblems limits the number of problems that are tracked at once.
	maxProblems = 64
	// maxProblemsPerNamespace keeps the problems of one namespace from hiding those of the others.
	maxProblemsPerNamespace = 8
)

// missedResponse is a DNS response that was not inspected, with the namespace of its pod.
type missedResponse struct {
	dns.MissedResponse
	namespace string
}

// missedResponses tracks recent DNS responses that were delivered without inspection, and reports them as problems.
type missedResponses struct {
	log      *slog.Logger
	mu       sync.Mutex
	lastSeen map[missedResponse]time.Time // one entry per untrusted server and per rate-limited pod
}

// record adds or refreshes the problem for a response, and logs it if it is new.
func (r *missedResponses) record(missed missedResponse) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	r.removeExpired(now)
	like := func(k missedResponse) bool {
		return k.RateLimited == missed.RateLimited && (missed.RateLimited && k.Pod == missed.Pod || !missed.RateLimited && k.Server == missed.Server)
	}
	inNamespace := 0
	for k := range r.lastSeen {
		if k.namespace == missed.namespace {
			inNamespace++
		}
		if like(k) {
			r.lastSeen[k] = now
			return
		}
	}
	if len(r.lastSeen) >= maxProblems || inNamespace >= maxProblemsPerNamespace {
		return
	}
	r.lastSeen[missed] = now
	r.log.Warn("DNS response not inspected", "problem", missedResponseProblem(missed).String())
}

func (r *missedResponses) removeExpired(now time.Time) {
	maps.DeleteFunc(r.lastSeen, func(_ missedResponse, at time.Time) bool { return now.Sub(at) > problemTTL })
}

// problems returns the current problems, sorted by server and pod.
func (r *missedResponses) problems() []agentapi.Problem {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.removeExpired(time.Now())
	all := slices.SortedFunc(maps.Keys(r.lastSeen), func(a, b missedResponse) int {
		return cmp.Or(a.Server.Compare(b.Server), a.Pod.Compare(b.Pod))
	})
	var out []agentapi.Problem
	for _, missed := range all {
		out = append(out, missedResponseProblem(missed))
	}
	return out
}

func missedResponseProblem(missed missedResponse) agentapi.Problem {
	if missed.RateLimited {
		return problems.WithDefaults(agentapi.Problem{
			Code:   agentapi.CodeDNSRateExceeded,
			Detail: fmt.Sprintf("pod %s receives DNS responses faster than the agent inspects them", missed.Pod),
		})
	}
	return problems.WithDefaults(agentapi.Problem{
		Code:   agentapi.CodeDNSServerUntrusted,
		Detail: fmt.Sprintf("pod %s uses the untrusted DNS server %s", missed.Pod, missed.Server),
	})
}
