package whyservices

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

const (
	// connectTimeout allows for three retransmissions of a SYN.
	connectTimeout = 10 * time.Second
	// concurrentCommands limits the runs of kith why, each of which starts processes on the nodes.
	concurrentCommands = 4
)

// Compare runs kith why for every case. It fails the test if a verdict is wrong, or if more than one case in ten has
// an unknown result. It returns the number of queries with each outcome.
func (s *Scenario) Compare(c *fixture.Cluster) map[string]int {
	s.awaitProxies(c)
	var queries []query
	for _, in := range s.instances {
		queries = append(queries, s.queries(c, in)...)
	}
	outcomes := make([]string, len(queries))
	slots := make(chan struct{}, concurrentCommands)
	var running sync.WaitGroup
	for i, q := range queries {
		slots <- struct{}{}
		running.Go(func() { outcomes[i] = s.compareOne(c, q, slots) })
	}
	running.Wait()

	counts, unknownCases := map[string]int{}, map[string]bool{}
	for i, outcome := range outcomes {
		counts[outcome]++
		if outcome == unclear {
			unknownCases[queries[i].instance.name] = true
		}
	}
	c.T.Logf("%d cases, %d questions: %d ✓, %d ✗, %d depend on the family, %d unknown (in %d cases), %d wrong",
		len(s.instances), len(queries), counts[passes], counts[blocked], counts[dependsOnFamily], counts[unclear], len(unknownCases), counts[wrong])
	if len(unknownCases)*10 > len(s.instances) {
		c.T.Errorf("got %d unknown cases of %d, want at most one in ten", len(unknownCases), len(s.instances))
	}
	return counts
}

// compareOne returns the outcome of a query. The caller takes a slot for it, which compareOne frees.
func (s *Scenario) compareOne(c *fixture.Cluster, q query, slots chan struct{}) string {
	cmd := c.KithCommand(slices.Concat(q.args, []string{"-o", "json"})...)
	out, runErr := cmd.Output()
	<-slots
	var a response
	if err := json.Unmarshal(out, &a); err != nil {
		c.T.Errorf("kith %s: %v", q.args, errors.Join(runErr, err))
	}
	works, results := s.connectAll(c, q)
	err := a.check(cmd.ProcessState.ExitCode(), q.primary, works)
	outcome := a.outcome()
	if err == nil && (outcome == passes || outcome == blocked) {
		return outcome
	}

	slots <- struct{}{}
	text, _ := c.TryKith(q.args...)
	<-slots
	firstLine, _, _ := strings.Cut(text, "\n")
	if err == nil && outcome == dependsOnFamily {
		err = fixture.Contains(firstLine, ipv4, ipv6)
	}
	details := fmt.Sprintf("%s\nconnections: %s\nJSON: %v\n$ kith %s\n%s", q.instance.Case, results, a, strings.Join(q.args, " "), text)
	if err != nil {
		c.T.Errorf("wrong: %v\n%s", err, details)
		return wrong
	}
	if outcome == unclear {
		c.T.Logf("unknown:\n%s", details)
	}
	return outcome
}

// connectAll makes the real connections of a query, and returns whether each family works.
func (s *Scenario) connectAll(c *fixture.Cluster, q query) (works map[string]bool, description string) {
	ctx, cancel := context.WithCancel(c.T.Context())
	defer cancel()
	// A connection counts as dropped only once later ones have crossed the tunnel, so a stall cannot fail it.
	timer := time.AfterFunc(connectTimeout, func() {
		defer cancel()
		for _, ip := range slices.Repeat(s.podIPs[ready], 2) {
			err := connect(ctx, fixture.NodeNetns(c.NodeName(nodeOf(remoteNode))), ip, lastService().targetPort())
			if err != nil && ctx.Err() == nil {
				c.T.Errorf("control connection: %v", err)
			}
		}
	})
	defer timer.Stop()
	errs := make([]error, len(q.ips))
	var running sync.WaitGroup
	for i, ip := range q.ips {
		running.Go(func() { errs[i] = connect(ctx, s.netns[q.instance.Case[client]], ip, q.port) })
	}
	running.Wait()

	works = map[string]bool{}
	var results []string
	for i, err := range errs {
		works[familyOf(q.ips[i])] = err == nil
		switch _, isNetworkError := errors.AsType[*net.OpError](err); {
		case err == nil:
			results = append(results, q.ips[i].String()+" works")
		case errors.Is(err, context.Canceled):
			results = append(results, q.ips[i].String()+" times out")
		case isNetworkError:
			results = append(results, err.Error())
		default:
			c.T.Error(err)
		}
	}
	return works, strings.Join(results, "; ")
}
