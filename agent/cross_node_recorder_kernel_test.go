//go:build kernel

package agent

import (
	"bytes"
	"context"
	"encoding/gob"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"os"
	"os/exec"
	"runtime"
	"runtime/metrics"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/kubernetes/fake"

	"github.com/kithnet/kith/agent/localpod"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/fqdn"
)

// The flow recorder of BenchmarkCrossNode. Each node's recorder runs in a child process, so that its CPU time includes
// the Go scheduler and its wake-ups.

// recorderEnv turns the test binary into a recorder. It reads a recorderInput from its standard input, and then answers
// each further JSON value with a recorderReport.
const recorderEnv = "KITH_BENCH_RECORDER"

func init() {
	gob.Register(&encodableSelector{})
	if os.Getenv(recorderEnv) == "" {
		return
	}
	// During initialization, this goroutine is locked to its thread, which makes each wake-up dearer.
	go func() {
		if err := runRecorder(json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)); !errors.Is(err, io.EOF) {
			fmt.Fprintln(os.Stderr, "recorder:", err)
			os.Exit(1)
		}
		os.Exit(0)
	}()
	select {}
}

// recorderInput is what an agent would get from its configuration and its watches.
type recorderInput struct {
	Flows       config.Flows
	Network     compile.Network
	Pods        []identity.Pod
	Attachments []compile.Attachment
	Policies    []byte // see encodePolicies
}

type recorderReport struct {
	Connections uint64 // recorded TCP connections, with both pods and the policy that allowed them
	// GarbageCost is the share of a garbage collection that the allocations since the previous report cause. Collections
	// are too rare for a short measurement to include their average cost.
	GarbageCost time.Duration
}

// recorderProcess is the benchmark's end of a recorder.
type recorderProcess struct {
	pid      int
	requests *json.Encoder
	reports  *json.Decoder
}

// startRecorder starts a node's recorder, which runs until the benchmark ends.
func (l crossNodeLab) startRecorder(n *tunnelNode, network compile.Network, objects crossNodeObjects) recorderProcess {
	cmd := exec.Command("/proc/self/exe")
	cmd.Env, cmd.Stderr = append(os.Environ(), recorderEnv+"=1"), os.Stderr
	stdin, stdinErr := cmd.StdinPipe()
	stdout, stdoutErr := cmd.StdoutPipe()
	policies, err := encodePolicies(objects.policies)
	mustDo(l, "prepare the recorder", errors.Join(stdinErr, stdoutErr, err))
	mustDo(l, "start the recorder", n.do(cmd.Start))
	l.Cleanup(func() { mustDo(l, "stop the recorder", errors.Join(stdin.Close(), cmd.Wait())) })
	p := recorderProcess{cmd.Process.Pid, json.NewEncoder(stdin), json.NewDecoder(stdout)}
	input := recorderInput{l.recording.flows, network, objects.pods, objects.attachments[n.apiNode.Name], policies}
	mustDo(l, "configure the recorder", p.requests.Encode(input))
	_, err = p.report()
	mustDo(l, "wait for the recorder", err)
	return p
}

func (p recorderProcess) report() (r recorderReport, err error) {
	if err = p.requests.Encode("report"); err == nil {
		err = p.reports.Decode(&r)
	}
	return r, err
}

func runRecorder(requests *json.Decoder, reports *json.Encoder) error {
	var in recorderInput
	if err := requests.Decode(&in); err != nil {
		return err
	}
	pc, err := in.newComponent()
	if err != nil {
		return err
	}
	tasks, ctx := errgroup.WithContext(context.Background())
	for _, run := range []func(context.Context) error{limitHeapGrowth, pc.enforcer.Run, pc.flowObserver.Run, pc.flowOutputs.events.Run} {
		tasks.Go(func() error { return run(ctx) })
	}
	pc.enforcer.MarkSynced()
	if pc.awaitEnforcing(ctx) != nil {
		return tasks.Wait()
	}
	var garbage garbageMeter
	for {
		if err := requests.Decode(new(string)); err != nil {
			return err
		}
		allocated := garbage.allocated()
		var report recorderReport
		if report.Connections, err = countRecordedConnections(ctx, pc); err != nil {
			return err
		}
		report.GarbageCost = garbage.collect(allocated)
		if err := reports.Encode(report); err != nil {
			return err
		}
	}
}

// newComponent wires the parts of an agent that work for each connection. The enforcer only answers the recorder's
// queries, because the benchmark has written the rules already.
func (in recorderInput) newComponent() (*policyComponent, error) {
	var policies []policy.Policy
	if err := gob.NewDecoder(bytes.NewReader(in.Policies)).Decode(&policies); err != nil {
		return nil, err
	}
	var attachments []cni.Attachment
	var pods []localpod.Pod
	for _, a := range in.Attachments {
		pod := cni.Pod{Namespace: a.Pod.Namespace, Name: a.Pod.Name}
		attachments = append(attachments, cni.Attachment{Pod: pod, HostInterface: a.Interface, Addresses: a.Addresses})
		pods = append(pods, localpod.Pod{Namespace: pod.Namespace, Name: pod.Name, Ready: true})
	}
	log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	pc := &policyComponent{environment: &environment{log: log, cfg: config.Default(), node: in.Network.Node}}
	pc.cfg.Flows = in.Flows
	pc.attachments = func() []cni.Attachment { return slices.Clone(attachments) }
	pc.localPods = func() []localpod.Pod { return slices.Clone(pods) }
	pc.sendToNodeOfPod = func(netip.Addr, []byte) {}
	pc.fqdnTracker = fqdn.New(log, nil, nil)
	pc.enforcer = enforce.New(log, &fakeTable{}, enforce.Options{})
	pc.enforcer.Update(func(c *compile.Compiler) { loadCompiler(c, in.Network, in.Pods, policies, in.Attachments) })
	pc.prepareFlowOutputs(fake.NewSimpleClientset())
	pc.flowObserver, pc.selfCheck = pc.newFlowRecorder()
	pc.flowObserver.SetNetwork(in.Network)
	pc.wireFlowOutputs()
	pc.flowOutputs.events.NodeCount = func() int { return len(in.Network.Nodes) }
	return pc, nil
}

func countRecordedConnections(ctx context.Context, pc *policyComponent) (n uint64, err error) {
	if problems := pc.flowObserver.Problems(); len(problems) > 0 {
		return 0, fmt.Errorf("cannot record: %v", problems)
	}
	err = pc.flowObserver.Read(ctx, flow.Query{}, func(all []flow.Record) error {
		for _, r := range all {
			isLoad := r.Verdict == flow.Allowed && r.Protocol == "TCP"
			isAttributed := r.Source.Owner != nil && r.Destination.Owner != nil && r.Decision != nil && r.Decision.Policy != ""
			if isLoad && isAttributed {
				n += r.Count
			}
		}
		return nil
	})
	return n, err
}

// garbageMeter charges allocations with their share of a garbage collection.
type garbageMeter struct{ allocatedAtCollection uint64 }

// allocated returns the bytes allocated since the last call of collect.
func (m *garbageMeter) allocated() uint64 {
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats) // unlike package metrics, it counts partly used spans exactly
	return stats.TotalAlloc - m.allocatedAtCollection
}

// collect runs a collection. It returns the collection's CPU time, multiplied by the given bytes' share of the
// allocations between two collections.
func (m *garbageMeter) collect(allocated uint64) time.Duration {
	start := readClock(unix.CLOCK_PROCESS_CPUTIME_ID)
	runtime.GC()
	cost := readClock(unix.CLOCK_PROCESS_CPUTIME_ID) - start
	heap := []metrics.Sample{{Name: "/gc/heap/goal:bytes"}, {Name: "/gc/heap/live:bytes"}}
	metrics.Read(heap)
	m.allocatedAtCollection += m.allocated()
	return cost * time.Duration(allocated) / time.Duration(heap[0].Value.Uint64()-heap[1].Value.Uint64())
}

// encodePolicies encodes NetworkPolicies with gob, which can decode their selectors into interface fields.
func encodePolicies(policies []policy.Policy) ([]byte, error) {
	policies = slices.Clone(policies)
	for i := range policies {
		p := &policies[i]
		p.Subject, p.Ingress, p.Egress = encodable(p.Subject), encodableRules(p.Ingress), encodableRules(p.Egress)
	}
	var out bytes.Buffer
	err := gob.NewEncoder(&out).Encode(policies)
	return out.Bytes(), err
}

func encodableRules(rules *policy.Rules) *policy.Rules {
	if rules == nil {
		return nil
	}
	if len(*rules) == 0 {
		return &policy.Rules{{}} // gob omits an empty list, and a rule without peers allows nothing either
	}
	out := slices.Clone(*rules)
	for i := range out {
		out[i].Peers = slices.Clone(out[i].Peers)
		for j := range out[i].Peers {
			peer := &out[i].Peers[j]
			peer.Namespaces, peer.Pods = encodable(peer.Namespaces), encodable(peer.Pods)
		}
	}
	return &out
}

// encodableSelector is a selector that gob encodes as text.
type encodableSelector struct{ labels.Selector }

func encodable(s labels.Selector) labels.Selector {
	if s == nil {
		return nil
	}
	return &encodableSelector{s}
}

func (s *encodableSelector) GobEncode() ([]byte, error) { return []byte(s.String()), nil }

func (s *encodableSelector) GobDecode(text []byte) (err error) {
	s.Selector, err = labels.Parse(string(text))
	return err
}
