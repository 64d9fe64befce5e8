package agent

import (
	"sync"
	"time"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/internal/problems"
)

// lastingProblems is a [problems.Escalator] for concurrent use. It needs no timer, because the writer of Events polls
// the agent's problems.
type lastingProblems struct {
	mu        sync.Mutex
	escalator problems.Escalator
}

// escalate returns all current problems, with the warnings that have lasted too long turned into errors.
func (l *lastingProblems) escalate(all []agentapi.Problem) []agentapi.Problem {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.escalator.Apply(all, time.Now())
	return all
}
