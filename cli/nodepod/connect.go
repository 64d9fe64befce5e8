package nodepod

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/echo"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy"
)

const (
	// transferBytes is the size of a test transfer. It is large enough to need packets of the full MTU.
	transferBytes = 64 << 10
	// maxConnectTime limits how long a test pod retries a connection.
	maxConnectTime = 30 * time.Second
)

// ErrUntested means that a test could not run for a reason other than the pod network, such as a full node or a policy
// that denies the test pods' connection.
var ErrUntested = errors.New("not tested")

// Connect checks TCP in both directions between pods on a node and on each peer, whichever CNI plugin they use.
func (r *Runner) Connect(ctx context.Context, node string, peers []string) (failed error) {
	targets := map[string][]string{node: peers}
	for _, peer := range peers {
		targets[peer] = []string{node}
	}
	errs := r.CheckConnections(ctx, targets)
	for _, name := range slices.Sorted(maps.Keys(errs)) {
		failed = errors.Join(failed, fmt.Errorf("node %s: %w", name, errs[name]))
	}
	return failed
}

// CheckConnections starts a pod on each node that is a key of targets, which connects to a pod on each of that node's
// targets. It returns an error for each node on which a pod did not start or connect. A target without a running pod
// has an error of its own, and its clients omit it.
//
// The results come from the pods' status, so the API server need not reach the kubelets.
func (r *Runner) CheckConnections(ctx context.Context, targets map[string][]string) map[string]error {
	var mu sync.Mutex
	addresses := map[string][]netip.AddrPort{}
	servers := slices.Concat(slices.Collect(maps.Values(targets))...)
	slices.Sort(servers)
	errs := OnEachNode(slices.Compact(servers), func(node string) error {
		pod, err := r.startEchoPod(ctx, node)
		if err == nil && len(pod.Status.PodIPs) == 0 {
			err = r.await(ctx, pod, func() error { return requireIP(pod) })
		}
		if err == nil {
			mu.Lock()
			defer mu.Unlock()
			addresses[node] = echoAddresses(pod)
		}
		return err
	})
	clients := slices.DeleteFunc(slices.Collect(maps.Keys(targets)), func(node string) bool { return errs[node] != nil })
	policies := sync.OnceValue(func() policy.Cluster { return r.readPolicies(ctx) })
	maps.Copy(errs, OnEachNode(clients, func(node string) error { return r.runEchoClient(ctx, node, targets[node], addresses, policies) }))
	return errs
}

// OnEachNode calls run concurrently for the nodes, and returns the errors by node.
func OnEachNode(nodes []string, run func(node string) error) map[string]error {
	var mu sync.Mutex
	var group errgroup.Group
	errs := map[string]error{}
	group.SetLimit(cluster.Concurrency)
	for _, node := range nodes {
		group.Go(func() error {
			if err := run(node); err != nil {
				mu.Lock()
				defer mu.Unlock()
				errs[node] = err
			}
			return nil
		})
	}
	_ = group.Wait() // always nil: the errors are in errs
	return errs
}

func requireIP(pod *corev1.Pod) error {
	if len(pod.Status.PodIPs) == 0 {
		return errors.New("the test pod has no IP")
	}
	return nil
}

// startEchoPod starts kith-echo on the pod network. Without arguments, it is the server.
func (r *Runner) startEchoPod(ctx context.Context, node string, args ...string) (*corev1.Pod, error) {
	template := r.newPod(node, "echo", append([]string{"/kith-echo"}, args...)...)
	template.Spec.SecurityContext = &corev1.PodSecurityContext{
		RunAsUser: new(int64(65532)), RunAsNonRoot: new(true), SeccompProfile: &corev1.SeccompProfile{Type: corev1.SeccompProfileTypeRuntimeDefault},
	}
	return r.startTestPod(ctx, template)
}

// startTestPod is like start, but returns ErrUntested if the API server or the kubelet refuses the pod.
func (r *Runner) startTestPod(ctx context.Context, template *corev1.Pod) (*corev1.Pod, error) {
	pod, err := r.start(ctx, template)
	switch {
	case ctx.Err() != nil:
		return nil, cluster.ErrInterrupted
	case err == nil && pod.Status.Reason == "":
		return pod, nil
	case errors.Is(err, ErrNodeUnreachable):
		return nil, err
	case pod == nil:
		return nil, fmt.Errorf("%w: %w", ErrUntested, err)
	case pod.Status.Reason != "":
		// The kubelet sets a reason if it rejects or evicts a pod, for example OutOfpods.
		return nil, fmt.Errorf("%w: the kubelet refused the test pod: %s", ErrUntested, pod.Status.Message)
	}
	return nil, fmt.Errorf("a pod does not start: %w%s", err, r.lastWarning(ctx, pod))
}

// lastWarning returns ": " and the message of a pod's last warning Event, or "" if there is none. The pod's status does
// not say why the CNI plugin failed.
func (r *Runner) lastWarning(ctx context.Context, pod *corev1.Pod) string {
	events, err := r.client.API.CoreV1().Events(r.namespace).List(ctx, metav1.ListOptions{FieldSelector: "type=Warning,involvedObject.name=" + pod.Name})
	if err != nil || len(events.Items) == 0 {
		return ""
	}
	return ": " + phrase.OneLine(events.Items[len(events.Items)-1].Message)
}

// runEchoClient runs a pod on node that connects to the server pods of the targets. It calls policies only after a
// connection has failed.
func (r *Runner) runEchoClient(ctx context.Context, node string, targets []string, addresses map[string][]netip.AddrPort, policies func() policy.Cluster) error {
	var servers []netip.AddrPort
	for _, target := range targets {
		servers = append(servers, addresses[target]...)
	}
	servers, err := r.inPodFamilies(ctx, node, servers)
	if err != nil {
		return err
	}
	requests := []echo.Request{}
	for _, server := range servers {
		requests = append(requests, echo.Request{
			Kind: echo.ExpectResponse, Network: "tcp", Address: server.String(), Bytes: transferBytes, Timeout: min(maxConnectTime, r.timeout/2),
		})
	}
	text, err := json.Marshal(requests)
	if err != nil {
		return err
	}
	pod, err := r.startEchoPod(ctx, node, "ask", string(text))
	if err != nil {
		return err
	}
	exit, err := r.awaitExit(ctx, pod, "its test pod is trying to connect to the one on "+output.Abbreviate(targets))
	switch {
	case err != nil || exit.ExitCode == 0:
		return err
	case exit.Reason == "StartError":
		return fmt.Errorf("%w: the runtime cannot start a test container: %s", ErrUntested, phrase.OneLine(exit.Message))
	case exit.ExitCode == echo.ExitNoConnection:
		if reason := policyDenial(policies(), pod, failedServers(servers, exit.Message)); reason != "" {
			return fmt.Errorf("%w: a policy denies the connection between the test pods: %s", ErrUntested, phrase.OneLine(reason))
		}
		return fmt.Errorf("no connection from its test pod to the one on %s: %s", output.Abbreviate(targets), phrase.FirstLine(exit.Message))
	}
	return fmt.Errorf("%w: the test pod of image %s exited with code %d", ErrUntested, r.image.Name, exit.ExitCode)
}

// RunToCompletion creates a pod with one container on the node that its spec names, and waits until it has succeeded.
func (r *Runner) RunToCompletion(ctx context.Context, name string, spec corev1.PodSpec) error {
	spec.RestartPolicy = corev1.RestartPolicyNever
	pod, err := r.startTestPod(ctx, &corev1.Pod{ObjectMeta: metav1.ObjectMeta{GenerateName: "kith-" + name + "-", Labels: map[string]string{Label: name}}, Spec: spec})
	if err != nil {
		return err
	}
	exit, err := r.awaitExit(ctx, pod, "the "+name+" pod is still running")
	if err == nil && exit.ExitCode != 0 {
		return fmt.Errorf("exited with code %d: %s", exit.ExitCode, phrase.OneLine(strings.TrimSpace(exit.Message)))
	}
	return err
}

// awaitExit waits until a pod's container has exited. activity describes the wait to the operator.
func (r *Runner) awaitExit(ctx context.Context, pod *corev1.Pod, activity string) (exit *corev1.ContainerStateTerminated, err error) {
	err = r.await(ctx, pod, func() error {
		for _, c := range pod.Status.ContainerStatuses {
			if exit = c.State.Terminated; exit != nil {
				return nil
			}
		}
		return errors.New(activity)
	})
	return exit, err
}
