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
	Nodes    int    // the most nodes that will be added
	Dir      string // scratch directory
	Logs     string
	Bin      string // directory of kith-agent and kith-wireguard
	Agent    string // path of another kith-agent; may be empty
	Set      artifacts.Set
	Manifest string
}

// Bridge is the name of the bridge that connects the nodes and the API server.
const Bridge = "lan"

// StartCluster starts the control plane. The caller must be the first process of new PID, mount and network namespaces,
// with its own /proc. Nothing is stopped or removed until that process exits.
func StartCluster(ctx context.Context, o ClusterOptions) (*Cluster, error) {
	if os.Getpid() != 1 {
		return nil, errors.New("start a cluster: this is not the first process of a new PID namespace")
	}
	// A real control plane has cores of its own. At equal priority, dozens of nodes would starve the API server.
	// With one thread each for Go code, the nodes also spend less of the shared cores on waking idle threads.
	wrapper := []string{"nice", "-n", "15", "env", "GOMAXPROCS=1"}
	b := &bench{startTime: time.Now(), nodeWrapper: wrapper, job: job{
		Options: Options{Agents: o.Nodes, Agent: o.Agent},
		Nodes:   o.Nodes, Dir: o.Dir, Logs: o.Logs, Bin: o.Bin, Set: o.Set, Manifest: o.Manifest,
	}}
	if err := b.startNetwork(ctx); err != nil {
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
	return &Node{
		Name: nodeName(index), Port: fmt.Sprintf("port%d", index), PodCIDR: netip.MustParsePrefix(podCIDR(index)),
		Netns: a.netns, Socket: a.socketPath(), agent: a,
	}, nil
}

// StartAgent starts the node's agent, and waits until it is ready.
func (n *Node) StartAgent(ctx context.Context) error { return n.agent.run(ctx) }

// CPUTime returns the CPU time of the node's agent, and of the worker process in which kith-wireguard runs wireguard-go.
func (n *Node) CPUTime() (agent, wireGuard time.Duration, err error) {
	if n.agent.cmd != nil {
		agent, err = n.agent.cpuTime()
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
			used, errCPU := process{&exec.Cmd{Path: "wireguard-go", Process: &os.Process{Pid: pid}}}.cpuTime()
			wireGuard, err = wireGuard+used, errors.Join(err, errParse, errCPU)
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
