// Package cluster is the CLI's client for the API server and the agents.
package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/kubernetes/scheme"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/remotecommand"
	"k8s.io/streaming/pkg/httpstream"

	"github.com/kithnet/kith/internal/phrase"
)

// The namespace, names and label of the agents' objects in Kith's manifests. Helm can install the objects in another
// namespace, where they are found by agentsLabel.
const (
	defaultNamespace = "kith-system"
	DaemonSetName    = "kith"
	AgentContainer   = "agent"
	agentsLabel      = "app.kubernetes.io/name=kith"
)

// ErrNotInstalled is returned by Locate if Kith is not installed in the cluster.
var ErrNotInstalled = errors.New("found no DaemonSet " + DaemonSetName + ": Kith is not installed in this cluster")

// Concurrency is the maximum number of nodes that are queried in parallel.
const Concurrency = 32

// Client accesses the API server and, through pods/exec, the agents.
type Client struct {
	config   *rest.Config
	API      kubernetes.Interface
	dynamic  dynamic.Interface
	metadata metadata.Interface
	Timeout  time.Duration
	// Namespace is the agents' namespace. Locate updates it.
	Namespace string
	// Warn, if not nil, is called with a message if RBAC forbids listing the nodes, because nodes without an agent pod
	// then go unnoticed.
	Warn func(string)
	// SkipNodes names the nodes that Agents omits.
	SkipNodes []string
}

// New returns a client whose requests time out after timeout (0 for no limit).
func New(config *rest.Config, timeout time.Duration) (*Client, error) {
	config = rest.CopyConfig(config)
	config.Timeout = timeout
	config.QPS = -1 // the CLI sends few requests, and the API server applies its own flow control
	typed, err := kubernetes.NewForConfig(config)
	if err != nil {
		return nil, err
	}
	untyped, err := dynamic.NewForConfig(config)
	if err != nil {
		return nil, err
	}
	partial, err := metadata.NewForConfig(config)
	if err != nil {
		return nil, err
	}
	return &Client{config: config, API: typed, dynamic: untyped, metadata: partial, Timeout: timeout, Namespace: defaultNamespace}, nil
}

// WithTimeout is like context.WithTimeout, except that a timeout of 0 means no limit.
func WithTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	if timeout == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, timeout)
}

// Agent identifies a node and its agent pod. Pod is nil if the node has none.
type Agent struct {
	Node string
	Pod  *corev1.Pod
	// NetworkError is the kubelet's message if the Node is not ready because of its network plugin.
	NetworkError string
	// Object is the Node, without its list of images. It is nil if the user may not list nodes, and in the result of
	// AgentOn.
	Object *corev1.Node
}

// Agents lists the nodes that should have an agent, sorted by name.
func (c *Client) Agents(ctx context.Context) ([]Agent, error) {
	set, err := c.Locate(ctx)
	if err != nil {
		return nil, err
	}
	selector := metav1.FormatLabelSelector(set.Spec.Selector)
	pods, err := c.KithPods(ctx, selector)
	if err != nil {
		return nil, fmt.Errorf("find the agents: %w", err)
	}
	nodes, err := c.selectedNodes(ctx, set)
	if err != nil {
		return nil, err
	}
	agents := slices.DeleteFunc(matchAgents(slices.Collect(maps.Keys(nodes)), pods), func(a Agent) bool { return slices.Contains(c.SkipNodes, a.Node) })
	for i, a := range agents {
		if n := nodes[a.Node]; n != nil {
			agents[i].Object, agents[i].NetworkError = n, networkError(n)
		}
	}
	return agents, nil
}

// AgentOn returns the agent on the given node. set is the DaemonSet that Locate returned.
func (c *Client) AgentOn(ctx context.Context, set *appsv1.DaemonSet, node string) (Agent, error) {
	a := Agent{Node: node}
	selectors := metav1.ListOptions{
		LabelSelector: metav1.FormatLabelSelector(set.Spec.Selector), FieldSelector: fields.OneTermEqualSelector("spec.nodeName", node).String(),
	}
	err := EachItem(ctx, c.API.CoreV1().Pods(c.Namespace).List, selectors, func(p *corev1.Pod) error {
		if p.Spec.NodeName == node && isBetterAgentPod(p, a.Pod) {
			a.Pod = p
		}
		return nil
	})
	if err != nil {
		return a, fmt.Errorf("find the agents: %w", RequestError("list", Pods.In(c.Namespace), err))
	}
	return a, nil
}

// KithPods lists the pods in Kith's namespace that match a label selector.
func (c *Client) KithPods(ctx context.Context, selector string) (pods []corev1.Pod, err error) {
	err = eachItem(ctx, c.API.CoreV1().Pods(c.Namespace).List, selector, func(p *corev1.Pod) error { pods = append(pods, *p); return nil })
	return pods, RequestError("list", Pods.In(c.Namespace), err)
}

// Locate returns the agents' DaemonSet, and sets c.Namespace to its namespace.
func (c *Client) Locate(ctx context.Context) (*appsv1.DaemonSet, error) {
	set, err := c.API.AppsV1().DaemonSets(c.Namespace).Get(ctx, DaemonSetName, metav1.GetOptions{})
	if err == nil {
		return set, nil
	}
	if !apierrors.IsNotFound(err) {
		return nil, fmt.Errorf("find the agents: %w", RequestError("get", DaemonSets.In(c.Namespace), err))
	}
	all, err := c.API.AppsV1().DaemonSets("").List(ctx, metav1.ListOptions{LabelSelector: agentsLabel, FieldSelector: "metadata.name=" + DaemonSetName})
	if err != nil {
		return nil, fmt.Errorf("DaemonSet %s/%s not found: %w", c.Namespace, DaemonSetName, RequestError("list", DaemonSets, err))
	}
	switch len(all.Items) {
	case 0:
		return nil, ErrNotInstalled
	case 1:
		c.Namespace = all.Items[0].Namespace
		return &all.Items[0], nil
	}
	return nil, fmt.Errorf("found DaemonSet %s in the namespaces %s and %s: remove one, because Kith can be installed only once",
		DaemonSetName, all.Items[0].Namespace, all.Items[1].Namespace)
}

// selectedNodes returns the Nodes that the DaemonSet selects, by name. It returns a nil map if the user may not list
// nodes.
func (c *Client) selectedNodes(ctx context.Context, set *appsv1.DaemonSet) (map[string]*corev1.Node, error) {
	selector := metav1.FormatLabelSelector(&metav1.LabelSelector{MatchLabels: set.Spec.Template.Spec.NodeSelector})
	if len(set.Spec.Template.Spec.NodeSelector) == 0 {
		selector = ""
	}
	nodes := map[string]*corev1.Node{}
	err := eachItem(ctx, c.API.CoreV1().Nodes().List, selector, func(n *corev1.Node) error {
		n.ManagedFields, n.Status.Images = nil, nil
		nodes[n.Name] = new(*n) // a copy, so that the page can be freed
		return nil
	})
	if apierrors.IsForbidden(err) {
		if c.Warn != nil {
			c.Warn(fmt.Sprintf("not checked: nodes without an agent pod, and the Nodes' readiness (%v)", RequestError("list", Nodes, err)))
		}
		return nil, nil
	}
	return nodes, RequestError("list", Nodes, err)
}

func networkError(n *corev1.Node) string {
	for _, c := range n.Status.Conditions {
		if c.Type == corev1.NodeReady && c.Status == corev1.ConditionFalse && strings.Contains(c.Message, "NetworkReady=false") {
			return c.Message
		}
	}
	return ""
}

// matchAgents pairs each node with its agent pod, sorted by node name. If a node has several pods, it picks the newest
// one that is not being deleted.
func matchAgents(nodes []string, pods []corev1.Pod) []Agent {
	byNode := map[string]*corev1.Pod{}
	for _, name := range nodes {
		byNode[name] = nil
	}
	for i := range pods {
		pod := &pods[i]
		if node := pod.Spec.NodeName; node != "" && isBetterAgentPod(pod, byNode[node]) {
			byNode[node] = pod
		}
	}
	agents := make([]Agent, 0, len(byNode))
	for _, name := range slices.Sorted(maps.Keys(byNode)) {
		agents = append(agents, Agent{Node: name, Pod: byNode[name]})
	}
	return agents
}

// isBetterAgentPod reports whether pod should be queried instead of than: a pod that is not being deleted wins, and
// otherwise the newer one.
func isBetterAgentPod(pod, than *corev1.Pod) bool {
	if than == nil {
		return true
	}
	if (pod.DeletionTimestamp == nil) != (than.DeletionTimestamp == nil) {
		return pod.DeletionTimestamp == nil
	}
	return pod.CreationTimestamp.After(than.CreationTimestamp.Time)
}

// RunOnAgent runs the kith CLI with args in an agent's container, and decodes its JSON output into response.
func (c *Client) RunOnAgent(ctx context.Context, a Agent, response any, args ...string) error {
	if reason := c.unavailableReason(a); reason != "" {
		return errors.New(reason)
	}
	ctx, cancel := WithTimeout(ctx, c.Timeout)
	defer cancel()
	out, err := c.exec(ctx, a.Pod.Name, append([]string{"/kith"}, args...))
	decodeErr := json.Unmarshal(out, response)
	switch {
	case decodeErr == nil:
		return nil // valid JSON counts as success, regardless of the exit code
	case ctx.Err() != nil, errors.Is(err, os.ErrDeadlineExceeded): // either the context or the connection timed out
		err = fmt.Errorf("timed out after %s", c.Timeout)
	case err == nil:
		err = fmt.Errorf("decode the response: %w", decodeErr)
	}
	return fmt.Errorf("exec in pod %s: %w", a.Pod.Name, err)
}

// unavailableReason explains why the node's agent cannot be queried. It returns "" if the agent's container is running.
func (c *Client) unavailableReason(a Agent) string {
	if a.Pod == nil {
		return fmt.Sprintf("there is no pod of DaemonSet %s/%s on this node", c.Namespace, DaemonSetName)
	}
	if reason := NotRunningReason(a.Pod); reason != "" {
		return fmt.Sprintf("pod %s: %s", a.Pod.Name, reason)
	}
	return ""
}

// NotRunningReason explains why the agent's container is not running. It returns "" if it is running.
func NotRunningReason(pod *corev1.Pod) string {
	reason, _ := notRunning(pod)
	return reason
}

func notRunning(pod *corev1.Pod) (reason string, exited bool) {
	all := slices.Concat(pod.Status.InitContainerStatuses, pod.Status.ContainerStatuses)
	for _, c := range all {
		if c.Name == AgentContainer && c.State.Running != nil {
			return "", false
		}
		exit := c.State.Terminated
		if w := c.State.Waiting; w != nil && w.Reason == "CrashLoopBackOff" && c.LastTerminationState.Terminated != nil {
			exit = c.LastTerminationState.Terminated
		} else if w != nil && w.Reason != "" && w.Reason != "PodInitializing" {
			return fmt.Sprintf("container %s is waiting: %s", c.Name, w.Reason), false
		}
		if exit != nil && (exit.ExitCode != 0 || c.State.Waiting != nil) {
			// The message is the end of the container's log, and a fatal error is its last line.
			message := strings.TrimSpace(exit.Message)
			message = phrase.OneLine(message[strings.LastIndexByte(message, '\n')+1:])
			return strings.TrimSuffix(fmt.Sprintf("container %s exited with code %d: %s", c.Name, exit.ExitCode, message), ": "), true
		}
	}
	return fmt.Sprintf("is %s", pod.Status.Phase), false
}

// exec runs a command in an agent's container and returns its output.
func (c *Client) exec(ctx context.Context, pod string, command []string) ([]byte, error) {
	var stdout bytes.Buffer
	err := c.streamInAgent(ctx, pod, command, nil, &stdout)
	return stdout.Bytes(), err
}

// streamInAgent runs a command in an agent's container. If the command fails, the error is the first line of its
// stderr.
func (c *Client) streamInAgent(ctx context.Context, pod string, command []string, stdin io.Reader, stdout io.Writer) error {
	return c.ExecStream(ctx, ContainerKey{c.Namespace, pod, AgentContainer}, command, stdin, stdout)
}

// ContainerKey identifies a container by namespace, pod and name.
type ContainerKey struct{ Namespace, Pod, Container string }

// ExecStream runs a command in the given container through pods/exec. If the command fails, the error is the first line
// of its stderr.
func (c *Client) ExecStream(ctx context.Context, at ContainerKey, command []string, stdin io.Reader, stdout io.Writer) error {
	url := c.API.CoreV1().RESTClient().Post().Resource("pods").Namespace(at.Namespace).Name(at.Pod).SubResource("exec").
		VersionedParams(&corev1.PodExecOptions{Container: at.Container, Command: command, Stdin: stdin != nil, Stdout: true, Stderr: true},
			scheme.ParameterCodec).URL()
	spdy, err := remotecommand.NewSPDYExecutor(c.config, "POST", url)
	if err != nil {
		return err
	}
	websocket, err := remotecommand.NewWebSocketExecutor(c.config, "GET", url.String())
	if err != nil {
		return err
	}
	executor, err := remotecommand.NewFallbackExecutor(websocket, spdy, func(err error) bool {
		return httpstream.IsUpgradeFailure(err) || httpstream.IsHTTPSProxyError(err)
	})
	if err != nil {
		return err
	}
	var stderr bytes.Buffer
	err = executor.StreamWithContext(ctx, remotecommand.StreamOptions{Stdin: stdin, Stdout: stdout, Stderr: &stderr})
	if line := phrase.FirstLine(stderr.String()); err != nil && line != "" {
		err = errors.New(line)
	}
	return WithoutURLs(err)
}
