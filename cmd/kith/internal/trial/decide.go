package trial

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
)

// trialPlan holds the deadlines of a trial. Policies expire by the nodes' clocks, whereas confirmBy and firstExpiry are
// in this machine's time.
type trialPlan struct {
	since  time.Time // start of the trial by the slowest node's clock, before any policy was applied
	until  time.Time // expiry time, by the nodes' clocks
	decide time.Time // deadline for confirming the policies
	lapse  time.Time // when the policies expire on the node with the fastest clock
	notes  []string
}

// clockSkewWarning is the difference between node clocks above which the user is warned.
const tolerable = 5 * time.Second

// planTrial computes the deadlines of a trial of length confirm. ahead maps each node to the offset of its clock from
// this machine's.
func planTrial(now time.Time, confirm time.Duration, ahead map[string]time.Duration) (trialPlan, error) {
	names := make([]string, 0, len(ahead))
	for name := range ahead {
		names = append(names, name)
	}
	slices.SortFunc(names, func(a, b string) int { return cmp.Or(cmp.Compare(ahead[a], ahead[b]), strings.Compare(a, b)) })
	usual, last, first := ahead[names[len(names)/2]], names[0], names[len(names)-1]
	p := trialPlan{until: now.Add(usual + confirm).Truncate(time.Second)}
	p.lapse = p.until.Add(-ahead[first])
	p.decide = p.lapse.Add(-min(max(confirm/5, 5*time.Second), 30*time.Second))
	apart := ahead[first] - ahead[last]
	if p.decide.Sub(now) < confirm/2 {
		return p, fmt.Errorf("the clock of %s is ahead of that of %s by %s, which leaves no time to confirm: synchronize the clocks, or increase --confirm", first, last, apart.Round(time.Second))
	}
	if apart > tolerable {
		p.notes = append(p.notes, fmt.Sprintf("the nodes' clocks differ: policies expire on %s %s before they do on %s", first, apart.Round(time.Second), last))
	}
	return p, nil
}

// planFromNodeClocks reads every node's clock and plans the trial. It fails if a node does not respond, or its agent
// does not support policy expiry.
func planFor(ctx context.Context, k *cluster.Client, confirm time.Duration) (trialPlan, error) {
	begin := time.Now()
	nodes, err := k.Reports(ctx, cluster.Automatic)
	if err != nil {
		return trialPlan{}, err
	}
	ahead, clocks := map[string]time.Duration{}, []time.Time{}
	for _, n := range nodes {
		switch {
		case n.Report == nil:
			return trialPlan{}, fmt.Errorf("%s is not responding, so the effect of the policies there cannot be observed: %s", n.Node, n.Error)
		case n.Report.Audit.Clock.IsZero():
			return trialPlan{}, fmt.Errorf("the agent on %s is too old to support policy expiry: upgrade it, or use kubectl apply", n.Node)
		}
		clocks = append(clocks, n.Report.Audit.Clock)
		ahead[n.Node] = n.Report.Audit.Clock.Sub(begin)
		if took := time.Since(begin); ahead[n.Node] > 0 {
			ahead[n.Node] = max(0, ahead[n.Node]-took) // up to this much of the offset is request latency
		}
	}
	if len(ahead) == 0 {
		return trialPlan{}, errors.New("no node has an agent")
	}
	plan, err := planTrial(time.Now(), confirm, ahead)
	plan.since = slices.MinFunc(clocks, time.Time.Compare)
	return plan, err
}

// confirmation decides whether to keep the policies on trial, from the observed problems and the user's answer.
type judgement struct {
	plan    trialPlan
	ready   readiness // readiness before the trial
	signs   <-chan string
	answers <-chan bool // closed if standard input has no answer
	quiet   bool        // without an answer, keep the policies if no problem was observed
	// verify returns the problems that the problems channel may have missed. A delayed or stalled flow stream looks the
	// same as a cluster without denials.
	verify func() []string
	say    func(string)
}

// wait prints problems until the user answers or the deadline passes. It returns whether to keep the policies, and the
// number of problems.
func (j judgement) wait(ctx context.Context) (keep bool, signs int) {
	end := time.NewTimer(time.Until(j.plan.decide))
	defer end.Stop()
	for {
		select {
		case <-ctx.Done():
			return false, signs
		case text := <-j.signs:
			signs++
			j.say(text)
		case yes, answered := <-j.answers:
			if answered {
				return yes, signs
			}
			j.answers = nil
		case <-end.C:
			if !j.quiet || signs > 0 {
				return false, signs
			}
			missed := j.verify()
			for _, text := range missed {
				j.say(text)
			}
			return len(missed) == 0, len(missed)
		}
	}
}

// readAnswer reads a yes or no from in. The channel is closed without a value if there is no input.
func readAnswer(in io.Reader) <-chan bool {
	said := make(chan bool, 1)
	if in == nil {
		close(said)
		return said
	}
	go func() {
		defer close(said)
		line, err := bufio.NewReader(in).ReadString('\n')
		if err != nil && strings.TrimSpace(line) == "" {
			return // no interactive user
		}
		said <- slices.Contains([]string{"y", "yes"}, strings.ToLower(strings.TrimSpace(line)))
	}()
	return said
}
