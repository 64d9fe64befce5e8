// Command simulate measures the cost of the traffic history for `make bench-scale`. It runs one recorder.Recorder per
// simulated node, with a simulated clock, against a real API server.
//
// It reads an input as JSON from standard input, and writes a result to standard output. The six hours before the
// measurement run against memory, and their objects are then copied to the API server.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"runtime"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/policy/history"
	historykube "github.com/kithnet/kith/policy/history/kube"
	"github.com/kithnet/kith/policy/history/recorder"
)

// window is the simulated time that is measured. At 1,000 nodes, it is the interval of the coordinator's checks.
const window = 1000 * time.Second

type input struct {
	Nodes               int
	Host, Token, CAFile string // of an administrator
}

type result struct {
	WritesPerSecond, ReadsPerSecond float64
	ObjectKB                        float64 // mean
	CoordinatorMiB                  float64 // heap of the recorder that has the most state
}

func main() {
	if err := run(context.Background()); err != nil {
		fmt.Fprintln(os.Stderr, "simulate:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	var in input
	if err := json.NewDecoder(os.Stdin).Decode(&in); err != nil {
		return fmt.Errorf("read the input: %w", err)
	}
	config := &rest.Config{Host: in.Host, BearerToken: in.Token, TLSClientConfig: rest.TLSClientConfig{CAFile: in.CAFile}, QPS: -1}
	admin, err := kubernetes.NewForConfig(config)
	if err != nil {
		return err
	}
	config.Impersonate.UserName = "system:serviceaccount:kith-system:kith" // subject to the agents' RBAC and admission
	agent, err := kubernetes.NewForConfig(config)
	if err != nil {
		return err
	}
	s := &store{objects: map[string]history.History{}}
	c := newCluster(in.Nodes, s)
	c.warmUp(ctx)
	api := historykube.Store{Client: agent.CoreV1().RESTClient()}
	for name, h := range s.objects {
		if _, err := admin.CoreV1().Namespaces().Create(ctx, &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: name}}, metav1.CreateOptions{}); err != nil {
			return err
		}
		if _, err := api.Put(ctx, name, recorder.TrafficHistory{History: h}); err != nil {
			return err
		}
	}
	s.api = api
	start := c.now
	c.run(ctx, window)
	out := result{WritesPerSecond: float64(s.writes) / window.Seconds(), ReadsPerSecond: float64(s.reads) / window.Seconds()}
	if out.ObjectKB, err = s.verify(start, c.now); err != nil {
		return err
	}
	before := liveHeapMiB()
	c.recorders[0] = nil
	out.CoordinatorMiB = before - liveHeapMiB()
	runtime.KeepAlive(c)
	return json.NewEncoder(os.Stdout).Encode(out)
}

func liveHeapMiB() float64 {
	runtime.GC()
	runtime.GC() // frees what sync.Pools held
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return float64(stats.HeapAlloc) / (1 << 20)
}

// store keeps the objects in memory until api is set, and then counts the requests to the API server. It hides the
// UIDs, because a recorder would conclude from a new UID that its object was deleted and created again.
type store struct {
	api           recorder.Store
	objects       map[string]history.History // as last written
	reads, writes int
	err           error // of the last failed request
}

func (s *store) Get(ctx context.Context, namespace string) (recorder.TrafficHistory, error) {
	if s.api == nil {
		return recorder.TrafficHistory{History: s.objects[namespace]}, nil
	}
	s.reads++
	o, err := s.api.Get(ctx, namespace)
	if o.UID = ""; err != nil {
		s.err = err
	}
	return o, err
}

func (s *store) Put(ctx context.Context, namespace string, o recorder.TrafficHistory) (string, error) {
	s.objects[namespace] = o.History
	if s.api == nil {
		return "", nil
	}
	s.writes++
	_, err := s.api.Put(ctx, namespace, o)
	if err != nil {
		s.err = err
	}
	return "", err
}

// verify returns the mean size of the objects, or an error unless all have every connection and were checked since
// start.
func (s *store) verify(start, now time.Time) (kB float64, err error) {
	if s.err != nil {
		return 0, s.err
	}
	start = start.Add(-time.Minute) // a check verifies a history only up to the nodes' latest reports
	for name, h := range s.objects {
		if c := h.Coverage(now); len(h.Entries) != entriesPerNamespace || len(c.Gaps) > 0 || c.Until.Before(start) {
			return 0, fmt.Errorf("namespace %s has %d of %d entries, and must be complete until %v: %+v", name, len(h.Entries), entriesPerNamespace, start, c)
		}
		text, err := history.Encode(h, json.RawMessage("{}"))
		if err != nil {
			return 0, err
		}
		kB += float64(len(text)) / 1000 / float64(len(s.objects))
	}
	return kB, nil
}
