package connectivity

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"k8s.io/apimachinery/pkg/types"
	coreclient "k8s.io/client-go/kubernetes/typed/core/v1"
	networkingclient "k8s.io/client-go/kubernetes/typed/networking/v1"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cmd/kith/connectivity/echo"
)

// Cluster is how a test reaches a cluster.
type Cluster struct {
	Core       coreclient.CoreV1Interface
	Networking networkingclient.NetworkingV1Interface
	// Ask runs kith-echo's client in a pod.
	Ask func(ctx context.Context, namespace, pod string, questions io.Reader, replies io.Writer) error
	// Agents asks every agent for its report.
	Agents func(context.Context) ([]Agent, error)
	// Why says in one line what stops a connection, as `kith why` does; empty: nothing that it knows.
	Why func(ctx context.Context, from, to string) string
}

// Agent is what the agent of a node says, or why it says nothing.
type Agent struct {
	Node   string
	Error  string
	Report *agentapi.Report
}

// Options are what is tested, and with what.
type Options struct {
	// Nodes are those to test; none: all, of which there are at most mostNodes.
	Nodes []string
	// Only are the names of checks; none: all.
	Only     []string
	Outside  []string
	Patience time.Duration
	// Image has kith-echo; the Secrets by which nodes may pull it are in a namespace.
	Image         string
	PullSecrets   []string
	PullNamespace string
	// Say takes what happens meanwhile, and Done each result.
	Say  func(string)
	Done func(Result)
}

// wants reports whether one of these checks is chosen.
func (o Options) wants(checks ...string) bool {
	return len(o.Only) == 0 || slices.ContainsFunc(checks, func(c string) bool { return slices.Contains(o.Only, c) })
}

// Test is a test whose pods are there.
type Test struct {
	cluster Cluster
	options Options
	place   Place
	before  []Agent
	results []Result

	uid     types.UID // the namespace's
	silence func()    // ends the signs of life
}

// Run runs all checks. An error says why it could not.
func (t *Test) Run(ctx context.Context) (Report, error) {
	began := time.Now()
	if err := t.runAll(ctx); err != nil {
		return Report{}, err
	}
	r := Report{Nodes: t.place.nodeNames(), Began: began, Took: time.Since(began), Results: t.results}
	r.Passed = r.Count(Failed) == 0 && r.Count(Passed) > 0
	return r, ctx.Err()
}

func (t *Test) runAll(ctx context.Context) error {
	var first, others []Check
	for _, c := range Checks(t.place) {
		switch {
		case !t.options.wants(c.Name) && (c.Name != MTU || !t.options.wants(Tunnel)): // which counts the bytes of the other
		case c.Name == Pods:
			first = append(first, c)
		default:
			others = append(others, c)
		}
	}
	t.run(ctx, first)
	if t.nothingPasses() {
		t.done(Result{Check: Pods, Title: "all other checks", Outcome: NotRun, Says: "no pod-to-pod connectivity"})
		return nil
	}
	t.run(ctx, others)
	if t.options.wants(Tunnel) {
		after, err := t.cluster.Agents(ctx)
		if err != nil {
			return err
		}
		sent := int64(full)
		if slices.ContainsFunc(t.results, func(r Result) bool { return r.Check == MTU && r.Outcome == Failed }) {
			sent = 0 // which has said so
		}
		t.done(tunnelled(t.before, after, t.place.nodeNames(), sent))
		if r, applies := nodeTraffic(after, t.place.nodeNames()); applies {
			t.done(r)
		}
	}
	if t.options.wants(Throughput) {
		t.measure(ctx)
	}
	if t.options.wants(Policy) {
		return t.underPolicy(ctx)
	}
	return nil
}

// nothingPasses reports whether no pod reaches another by any way: one cause explains that better than all that follows from it.
func (t *Test) nothingPasses() bool {
	fails := 0
	for _, r := range t.results {
		if r.Check == Pods && r.Outcome == Passed || r.Outcome == Failed && len(r.Failures) < r.ways {
			return false
		}
		if r.Check == Pods && r.Outcome == Failed {
			fails++
		}
	}
	return fails > 0
}

func (p Place) nodeNames() []string {
	var all []string
	for _, n := range p.Nodes {
		all = append(all, n.Name)
	}
	return all
}

func (t *Test) done(r Result) {
	t.results = append(t.results, r)
	t.options.Done(r)
}

// run asks all questions of some checks at once.
func (t *Test) run(ctx context.Context, checks []Check) {
	var ways []Way
	for _, c := range checks {
		ways = append(ways, c.Ways...)
	}
	replies := make([]echo.Reply, len(ways))
	limited, cancel := context.WithTimeout(ctx, t.place.Patience+spare)
	defer cancel()
	t.ask(limited, ways, func(way int, r echo.Reply) { replies[way] = r })
	each := make([][]echo.Reply, len(checks))
	for i, c := range checks {
		each[i], replies = replies[:len(c.Ways)], replies[len(c.Ways):]
	}
	t.report(ctx, checks, each)
}

// report hands on the results of checks, unless the test was interrupted: what did not answer then is nobody's fault.
func (t *Test) report(ctx context.Context, checks []Check, replies [][]echo.Reply) {
	for i, c := range checks {
		if ctx.Err() != nil {
			return
		}
		r, first := judge(c, replies[i])
		if r.Outcome == Failed && first.Question.Kind != echo.Hold { // which is about the time before the policy
			r.Because = t.cluster.Why(ctx, t.place.Namespace+"/"+first.Pod, first.Target)
		}
		t.done(r)
	}
}

// ask has each pod ask its questions, and hands on the replies one after the other. It returns when all are there.
func (t *Test) ask(ctx context.Context, ways []Way, heard func(way int, r echo.Reply)) {
	byPod := map[string][]int{}
	for i, w := range ways {
		byPod[w.Pod] = append(byPod[w.Pod], i)
	}
	var mu sync.Mutex
	var all sync.WaitGroup
	for pod, own := range byPod {
		all.Go(func() {
			answered := make([]bool, len(own))
			hear := func(r echo.Reply) {
				mu.Lock()
				defer mu.Unlock()
				answered[r.Question] = true
				heard(own[r.Question], r)
			}
			questions := make([]echo.Question, len(own))
			for i, way := range own {
				questions[i] = ways[way].Question
			}
			err := t.askIn(ctx, pod, questions, hear)
			for i := range own {
				if !answered[i] {
					hear(echo.Reply{Question: i, Silent: true, Error: fmt.Sprintf("exec in pod %s failed: %v", pod, err)})
				}
			}
		})
	}
	all.Wait()
}

const (
	// spare is how long the way to the clients may take besides their questions: a node that dies says nothing.
	spare = 30 * time.Second
	// killAfter is how long a client may take to end by itself.
	killAfter = 5 * time.Second
)

// askIn runs the client in one pod.
func (t *Test) askIn(ctx context.Context, pod string, questions []echo.Question, heard func(echo.Reply)) error {
	text, err := json.Marshal(questions)
	if err != nil {
		return err
	}
	from, to := io.Pipe()
	held, release := io.Pipe() // the client ends with its standard input
	defer func() { _ = release.Close() }()
	defer context.AfterFunc(ctx, func() { _ = release.Close() })()
	running, kill := context.WithCancel(context.WithoutCancel(ctx))
	defer context.AfterFunc(ctx, func() { time.AfterFunc(killAfter, kill) })()
	go func() {
		defer kill()
		err := t.cluster.Ask(running, t.place.Namespace, pod, io.MultiReader(bytes.NewReader(text), held), to)
		to.CloseWithError(err)
	}()
	defer func() { _ = from.Close() }()
	for lines := json.NewDecoder(from); ; {
		var r echo.Reply
		if err := lines.Decode(&r); err != nil {
			return err
		}
		if r.Question < 0 || r.Question >= len(questions) {
			return errors.New("unexpected reply from the test pod")
		}
		heard(r)
	}
}

// measure says what one connection between two nodes carries, for information.
func (t *Test) measure(ctx context.Context) {
	c := throughput(t.place)
	limited, cancel := context.WithTimeout(ctx, t.place.Patience+spare)
	defer cancel()
	t.ask(limited, c.Ways, func(way int, r echo.Reply) {
		w := c.Ways[way]
		result := Result{Check: c.Name, Title: c.Title, Outcome: Measured, Says: fmt.Sprintf("%s → %s: %s", w.To, w.From, rate(r))}
		if r.Error != "" {
			result.Outcome = NotRun
			result.Says = r.Error
		}
		t.done(result)
	})
}

func rate(r echo.Reply) string {
	return fmt.Sprintf("%.0f Mbit/s", float64(r.Bytes)*8/1e6/r.Took.Seconds())
}
