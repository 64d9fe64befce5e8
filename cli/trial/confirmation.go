package trial

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
)

// trialPlan holds the deadlines of a trial, the period in which new policies are enforced but not yet confirmed. start
// and expiry refer to the nodes' clocks. The other times refer to this machine's clock.
type trialPlan struct {
	start       time.Time // start of the trial by the slowest node's clock, before any policy was applied
	expiry      time.Time // expiry time, by the nodes' clocks
	deliverBy   time.Time // policies that reach a node later are observed too briefly for an automatic confirmation
	confirmBy   time.Time // deadline for confirming the policies
	firstExpiry time.Time // when the policies expire on the node with the fastest clock
	notes       []string
}

// clockSkewWarning is the difference between node clocks above which the user is warned.
const clockSkewWarning = 5 * time.Second

// planTrial computes the deadlines of a trial that lasts for duration. clockOffsets maps each node to how far its clock
// is ahead of this machine's.
func planTrial(now time.Time, duration time.Duration, clockOffsets map[string]time.Duration) (trialPlan, error) {
	names := slices.SortedFunc(maps.Keys(clockOffsets), func(a, b string) int {
		return cmp.Or(cmp.Compare(clockOffsets[a], clockOffsets[b]), strings.Compare(a, b))
	})
	median, last, first := clockOffsets[names[len(names)/2]], names[0], names[len(names)-1]
	p := trialPlan{expiry: now.Add(median + duration).Truncate(time.Second)}
	p.firstExpiry = p.expiry.Add(-clockOffsets[first])
	p.confirmBy = p.firstExpiry.Add(-min(max(duration/5, 5*time.Second), 30*time.Second))
	p.deliverBy = now.Add(p.confirmBy.Sub(now) / 2)
	skew := clockOffsets[first] - clockOffsets[last]
	if p.confirmBy.Sub(now) < duration/2 {
		return p, fmt.Errorf("the clock of %s is ahead of that of %s by %s, which leaves no time to confirm: synchronize the clocks, or increase --confirm", first, last, skew.Round(time.Second))
	}
	if skew > clockSkewWarning {
		p.notes = append(p.notes, fmt.Sprintf("the nodes' clocks differ: policies expire on %s %s before they do on %s", first, skew.Round(time.Second), last))
	}
	return p, nil
}

// planFromNodeClocks reads every node's clock and plans the trial. It fails if a node does not respond, or its agent
// does not support policy expiry.
func planFromNodeClocks(ctx context.Context, client *cluster.Client, confirm time.Duration) (trialPlan, error) {
	start := time.Now()
	nodes, err := client.ExecReports(ctx, cluster.Automatic)
	if err != nil {
		return trialPlan{}, err
	}
	ahead, clocks := map[string]time.Duration{}, []time.Time{}
	for _, n := range nodes {
		if n.Report == nil {
			return trialPlan{}, fmt.Errorf("%s is not responding, so the effect of the policies there cannot be observed: %s", n.Node, n.Error)
		}
		clocks = append(clocks, n.Report.Audit.Clock)
		ahead[n.Node] = n.Report.Audit.Clock.Sub(start)
		if elapsed := time.Since(start); ahead[n.Node] > 0 {
			// the node read its clock up to elapsed after start, so discount that much
			ahead[n.Node] = max(0, ahead[n.Node]-elapsed)
		}
	}
	if len(ahead) == 0 {
		return trialPlan{}, errors.New("no node has an agent")
	}
	plan, err := planTrial(time.Now(), confirm, ahead)
	plan.start = slices.MinFunc(clocks, time.Time.Compare)
	return plan, err
}

// confirmation decides whether to make the trial's policies permanent, based on the observed problems and the user's
// answer.
type confirmation struct {
	plan             trialPlan
	problems         <-chan string
	answers          <-chan bool // delivers the user's answer; closed if standard input ends without one
	keepIfNoProblems bool        // without an answer, keep the policies if no problem was observed
	// findMissedProblems runs before an automatic confirmation, and returns any problems that the problems channel
	// missed. It is needed because a delayed or stalled stream looks the same as a cluster without problems.
	findMissedProblems func() []string
	report             func(string)
}

// wait prints problems until the user answers or the deadline passes. It returns whether to keep the policies, and the
// number of problems.
func (c confirmation) wait(ctx context.Context) (keep bool, problems int) {
	end := time.NewTimer(time.Until(c.plan.confirmBy))
	defer end.Stop()
	for {
		select {
		case <-ctx.Done():
			return false, problems
		case text := <-c.problems:
			problems++
			c.report(text)
		case yes, answered := <-c.answers:
			if answered {
				return yes, problems
			}
			c.answers = nil
		case <-end.C:
			if !c.keepIfNoProblems || problems > 0 {
				return false, problems
			}
			missed := c.findMissedProblems()
			if len(missed) == 0 {
				select {
				case text := <-c.problems: // it arrived during that check
					missed = append(missed, text)
				default:
				}
			}
			for _, text := range missed {
				c.report(text)
			}
			return len(missed) == 0, len(missed)
		}
	}
}

// wasDeclined reports whether the user's answer ended a wait that has just returned without keeping the policies.
func (c confirmation) wasDeclined(ctx context.Context) bool {
	return ctx.Err() == nil && time.Now().Before(c.plan.confirmBy)
}

// readAnswer reads a yes or no from in. The channel is closed without a value if there is no input.
func readAnswer(in io.Reader) <-chan bool {
	answer := make(chan bool, 1)
	if in == nil {
		close(answer)
		return answer
	}
	go func() {
		defer close(answer)
		line, err := bufio.NewReader(in).ReadString('\n')
		if err != nil && strings.TrimSpace(line) == "" {
			return // the input ended without an answer
		}
		answer <- slices.Contains([]string{"y", "yes"}, strings.ToLower(strings.TrimSpace(line)))
	}()
	return answer
}
