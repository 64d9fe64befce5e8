package scale

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/vishvananda/netns"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"

	"github.com/kithnet/kith/e2e/artifacts"
)

// Cluster is a control plane and nodes with real agents, for benchmarks in other packages.
type Cluster struct{ bench *bench }

// ClusterOptions configures StartCluster.
type ClusterOptions struct {
	Nodes     int    // the most nodes that will be added
	Simulated int    // the number of further nodes, which StartSimulatedPeers adds
	Dir       string // scratch directory
	Logs      string
	Bin       string // directory of kith-agent and kith-wireguard
	Agent     string // path of another kith-agent; may be empty
	Set       artifacts.Set
	Manifest  string
}

// Bridge is the name of the bridge that connects the nodes and the API server.
const Bridge = "lan"

// StartCluster starts the control plane. The caller must be the first process of new PID, mount and network namespaces,
// with its own /proc. Nothing is stopped or removed until that process exits.
func StartCluster(ctx context.Context, o ClusterOptions) (*Cluster, error) {
	if os.Getpid() != 1 {
		return nil, errors.New("start a cluster: this is not the first process of a new PID namespace")
	}
	b := &bench{startTime: time.Now(), job: job{
		Options: Options{Agents: o.Nodes, Agent: o.Agent},
		Nodes:   o.Nodes + o.Simulated, Dir: o.Dir, Logs: o.Logs, Bin: o.Bin, Set: o.Set, Manifest: o.Manifest,
	}}
	// A real control plane has cores of its own. At equal priority, dozens of nodes would starve the API server.
	// With one thread each for Go code, the nodes also spend less of the shared cores on waking idle threads.
	b.nodeWrapper = []string{"nice", "-n", "15", "env", "GOMAXPROCS=1"}
	if o.Simulated > 0 { // the few real nodes run as in production, with wireguard-go's heap limit
		b.nodeWrapper = []string{"env", "-u", "GOMEMLIMIT"}
	}
	if err := errors.Join(b.startNetwork(ctx), b.mountNetnsDir()); err != nil {
		return nil, err
	}
	return &Cluster{b}, b.startControlPlane(ctx)
}

// Client returns an administrator's client.
func (c *Cluster) Client() kubernetes.Interface { return c.bench.client }

// WriteKubeconfig writes an administrator's kubeconfig.
func (c *Cluster) WriteKubeconfig(path string) error {
	const name = "admin"
	return clientcmd.WriteToFile(clientcmdapi.Config{
		Clusters:       map[string]*clientcmdapi.Cluster{name: {Server: c.bench.config.Host, CertificateAuthority: c.bench.config.CAFile}},
		AuthInfos:      map[string]*clientcmdapi.AuthInfo{name: {Token: c.bench.config.BearerToken}},
		Contexts:       map[string]*clientcmdapi.Context{name: {Cluster: name, AuthInfo: name}},
		CurrentContext: name,
	}, path)
}

// Node is a node of a Cluster. Its interface eth0 is the peer of Port, a port of Bridge.
type Node struct {
	Name, Port string
	PodCIDR    netip.Prefix
	Netns      netns.NsHandle
	Socket     string // path of the agent's Unix socket
	StateDir   string
	agent      *agent
}

// NodeIP returns the IP of the node with the given index.
func (c *Cluster) NodeIP(index int) string { return c.bench.nodeIP(index) }

// AddNode creates a Node object and its network namespace, and starts its kith-wireguard but not its agent.
func (c *Cluster) AddNode(ctx context.Context, index int) (*Node, error) {
	if _, err := c.bench.client.CoreV1().Nodes().Create(ctx, c.bench.newNode(index), metav1.CreateOptions{FieldManager: "kubelet"}); err != nil {
		return nil, fmt.Errorf("create node: %w", err)
	}
	a, err := c.bench.newAgent(ctx, index)
	if err != nil {
		return nil, err
	}
	c.bench.agents = append(c.bench.agents, a)
	return &Node{
		Name: nodeName(index), Port: fmt.Sprintf("port%d", index), PodCIDR: netip.MustParsePrefix(podCIDR(index)),
		Netns: a.netns, Socket: a.socketPath(), StateDir: filepath.Join(a.dir, "state"), agent: a,
	}, nil
}

// StartAgent starts the node's agent, and waits until it is ready.
func (n *Node) StartAgent(ctx context.Context) error { return n.agent.run(ctx) }

// StartPod creates a pod on the node, and runs CNI ADD. The nodes must have been added in the order of their indexes.
func (n *Node) StartPod(ctx context.Context) error {
	b, account := n.agent.bench, &corev1.ServiceAccount{ObjectMeta: metav1.ObjectMeta{Name: "default"}}
	_, err := b.client.CoreV1().ServiceAccounts(metav1.NamespaceDefault).Create(ctx, account, metav1.CreateOptions{})
	if err == nil || apierrors.IsAlreadyExists(err) {
		_, err = b.startPod(ctx, workload{metav1.NamespaceDefault, "app"}, n.agent.nodeIndex)
	}
	return err
}

// CPUTime returns the CPU time of the node's agent and of its wireguard-go.
func (n *Node) CPUTime() (agent, wireGuard time.Duration, err error) {
	return readProcesses(n, process.cpuTime)
}

// PeakMemory returns the peak resident memory of the node's agent and of its wireguard-go, in MiB.
func (n *Node) PeakMemory() (agent, wireGuard float64, err error) {
	return readProcesses(n, func(p process) (float64, error) { return p.memoryMiB("VmHWM") })
}

// ResetPeakMemory lowers the results of PeakMemory to the current usage. See proc_pid_clear_refs(5).
func (n *Node) ResetPeakMemory() error {
	_, _, err := readProcesses(n, func(p process) (float64, error) {
		return 0, os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", p.cmd.Process.Pid), []byte("5"), 0)
	})
	return err
}

// readProcesses calls read for the node's agent, and for the worker process in which kith-wireguard runs wireguard-go.
// The result for a process that does not run is zero.
func readProcesses[T time.Duration | float64](n *Node, read func(process) (T, error)) (agent, wireGuard T, err error) {
	if n.agent.cmd != nil {
		agent, err = read(n.agent.process)
	}
	lists, errList := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", n.agent.wireGuard.cmd.Process.Pid))
	if len(lists) == 0 {
		return 0, 0, errors.Join(errList, errors.New("find the worker of kith-wireguard: /proc does not list its children"))
	}
	for _, list := range lists {
		children, errRead := os.ReadFile(list)
		err = errors.Join(err, errRead)
		for child := range strings.FieldsSeq(string(children)) {
			pid, errParse := strconv.Atoi(child)
			used, errUsed := read(process{&exec.Cmd{Path: "wireguard-go", Process: &os.Process{Pid: pid}}})
			wireGuard, err = wireGuard+used, errors.Join(err, errParse, errUsed)
		}
	}
	return agent, wireGuard, err
}

// RunIP runs ip(8) commands in the calling thread's network namespace.
func RunIP(ctx context.Context, commands ...string) error { return runIPBatch(ctx, commands...) }

// Get sends a GET request to the agent's health port, which also serves profiles.
func (n *Node) Get(ctx context.Context, path string) ([]byte, error) {
	return n.agent.getHealthPath(ctx, path)
}

// FormatNumber formats a figure as this package's table does.
func FormatNumber(f float64) string { return formatNumber(f) }

// CPUModel returns the name of this machine's CPU.
func CPUModel() string { return cpuModel() }
