package scale

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
	authenticationv1 "k8s.io/api/authentication/v1"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/e2e/internal/nsenter"
)

const (
	healthURL = "http://127.0.0.1:7949"
	cniConfig = `{"cniVersion": "1.0.0", "name": "kith", "type": "kith-cni", "socket": %q}`
)

// agent is a node that runs kith-agent and kith-wireguard in its own network namespace.
type agent struct {
	process
	wireGuard  process
	bench      *bench
	nodeIndex  int
	dir        string
	netns      netns.NsHandle
	httpClient *http.Client // dials from inside the node's network namespace
}

// startNetwork creates the bridge between the API server and the agents, and a blackhole route for packets to the
// simulated nodes.
func (b *bench) startNetwork(ctx context.Context) error {
	// A bridge without an address of its own takes the lowest one of its ports, so a new node could cut off the others.
	return runIPBatch(ctx, "link set lo up", "link add lan address 02:00:00:00:01:00 type bridge", "address add "+apiHost+"/24 dev lan",
		"link set lan up", "route add blackhole default")
}

// newAgent prepares a node and starts its kith-wireguard.
func (b *bench) newAgent(ctx context.Context, index int) (a *agent, err error) {
	a = &agent{bench: b, nodeIndex: index, dir: filepath.Join(b.Dir, nodeName(index))}
	if a.netns, err = nsenter.New(); err != nil {
		return nil, err
	}
	a.httpClient = &http.Client{Transport: &http.Transport{DialContext: func(_ context.Context, network, address string) (c net.Conn, err error) {
		err = nsenter.Do(a.netns, func() error { c, err = net.Dial(network, address); return err })
		return c, err
	}}}
	port := fmt.Sprintf("port%d", index)
	err = errors.Join(
		runIPBatch(ctx, "link add "+port+" type veth peer name eth0 netns "+netnsPath(a.netns), "link set "+port+" master lan up"),
		nsenter.Do(a.netns, func() error {
			return runIPBatch(ctx, "link set lo up", "address add "+b.nodeIP(index)+"/24 dev eth0", "link set eth0 up", "route add default via "+apiHost)
		}),
		a.writeFiles(ctx))
	if err != nil {
		return nil, err
	}
	// Disable wireguard-go's heap limit. It queues the first packets for each simulated peer, so it would reach the
	// limit, and its garbage collection would then take CPU time from the processes being measured.
	wireguard := a.command(filepath.Join(b.Bin, "kith-wireguard"))
	wireguard.Env = append(wireguard.Env, "GOMEMLIMIT=off")
	a.wireGuard, err = b.startProcess(nodeName(index)+"-wireguard", wireguard)
	return a, err
}

// writeFiles writes the configuration, and the credentials of Kith's ServiceAccount on this node.
func (a *agent) writeFiles(ctx context.Context) error {
	request := &authenticationv1.TokenRequest{Spec: authenticationv1.TokenRequestSpec{
		BoundObjectRef: &authenticationv1.BoundObjectReference{APIVersion: "v1", Kind: "Node", Name: nodeName(a.nodeIndex)},
	}}
	token, err := a.bench.client.CoreV1().ServiceAccounts("kith-system").CreateToken(ctx, "kith", request, metav1.CreateOptions{})
	if err != nil {
		return fmt.Errorf("request a token: %w", err)
	}
	secrets := filepath.Join(a.dir, "run/secrets/kubernetes.io/serviceaccount")
	config := fmt.Sprintf("stateDir: %[1]s/state\ncni: {confDir: %[1]s/cni}\nmetrics: {pprof: true}\n", a.dir)
	ca, err := os.ReadFile(a.bench.config.CAFile)
	return errors.Join(err, os.MkdirAll(secrets, 0o700), os.Mkdir(filepath.Join(a.dir, "cni"), 0o700),
		os.WriteFile(filepath.Join(secrets, "token"), []byte(token.Status.Token), 0o600),
		os.WriteFile(filepath.Join(secrets, "ca.crt"), ca, 0o600),
		os.WriteFile(filepath.Join(a.dir, "kith.yaml"), []byte(config), 0o600))
}

// command returns a command that runs in the node's network namespace, with the node's own /run. The wrappers (nsenter,
// unshare, sh) exec each other, so the command's PID is the program's PID.
func (a *agent) command(args ...string) *exec.Cmd {
	wrappers := []string{
		"--net=" + netnsPath(a.netns), "unshare", "--mount", "--propagation=slave",
		"sh", "-c", `mount -n --bind "$0" /run && exec "$@"`, filepath.Join(a.dir, "run"),
	}
	cmd := exec.Command("nsenter", slices.Concat(wrappers, a.bench.nodeWrapper, args)...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH")}
	return cmd
}

func (b *bench) agentPath() string { return cmp.Or(b.Agent, filepath.Join(b.Bin, "kith-agent")) }

// run starts kith-agent with the chart's memory limit, and waits until it is ready.
func (a *agent) run(ctx context.Context) (err error) {
	cmd := a.command(a.bench.agentPath(), "-config", filepath.Join(a.dir, "kith.yaml"))
	cmd.Env = append(cmd.Env, "NODE_NAME="+nodeName(a.nodeIndex), fmt.Sprint("KITH_MEMORY_LIMIT=", 2<<30),
		"KUBERNETES_SERVICE_HOST="+apiHost, fmt.Sprint("KUBERNETES_SERVICE_PORT=", apiPort))
	if a.process, err = a.bench.startProcess(nodeName(a.nodeIndex), cmd); err != nil {
		return err
	}
	return poll(ctx, 100*time.Millisecond, func() error { _, err := a.getHealthPath(ctx, "/readyz"); return err })
}

// getHealthPath sends a GET request for path to the agent's health port, and returns the body.
func (a *agent) getHealthPath(ctx context.Context, path string) ([]byte, error) {
	return httpGet(ctx, a.httpClient, healthURL+path)
}

func httpGet(ctx context.Context, client *http.Client, url string) ([]byte, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("get %s: %s: %s", url, response.Status, body)
	}
	return body, err
}

func (a *agent) socketPath() string { return filepath.Join(a.dir, "run/kith/agent.sock") }

// verifyStatus returns an error unless the agent reports a peer for every other node, all policies and all local pods.
func (a *agent) verifyStatus(ctx context.Context) error {
	client := &http.Client{Transport: &http.Transport{
		DisableKeepAlives: true,
		DialContext:       func(context.Context, string, string) (net.Conn, error) { return net.Dial("unix", a.socketPath()) },
	}}
	body, err := httpGet(ctx, client, "http://agent/v1/status")
	if err != nil {
		return err
	}
	var status struct {
		Peers                 []struct{}
		Policies, Attachments int
	}
	if err := json.Unmarshal(body, &status); err != nil {
		return fmt.Errorf("decode the agent's status: %w", err)
	}
	b := a.bench
	got := [...]int{len(status.Peers), status.Policies, status.Attachments}
	if want := [...]int{b.Nodes - 1, b.policyCount() + 1, int(b.Pods)}; got != want {
		return fmt.Errorf("%s has %v peers, policies and pods, want %v", nodeName(a.nodeIndex), got, want)
	}
	return nil
}

// resourceUsage is the CPU time and API traffic that an agent has consumed since it started.
type resourceUsage struct {
	cpu      time.Duration
	apiBytes uint64 // TCP payload received from the API server
}

func (a *agent) readUsage() (u resourceUsage, err error) {
	var sockets []*netlink.InetDiagTCPInfoResp
	err = nsenter.Do(a.netns, func() error { sockets, err = netlink.SocketDiagTCPInfo(unix.AF_INET); return err })
	if err != nil {
		return u, fmt.Errorf("list sockets: %w", err)
	}
	for _, s := range sockets {
		if s.InetDiagMsg.ID.DestinationPort == apiPort && s.InetDiagMsg.State == netlink.TCP_ESTABLISHED && s.TCPInfo != nil {
			u.apiBytes += s.TCPInfo.Bytes_received
		}
	}
	u.cpu, err = a.cpuTime()
	return u, err
}

// mountNetnsDir creates the directory for the pods' network namespace files, as a shared mount, so that later bind
// mounts in it are visible to the agents.
func (b *bench) mountNetnsDir() error {
	dir := filepath.Join(b.Dir, "netns")
	return errors.Join(os.Mkdir(dir, 0o700), unix.Mount("tmpfs", dir, "tmpfs", 0, ""), unix.Mount("", dir, "", unix.MS_SHARED, ""))
}

func (b *bench) podNetnsPath(pod *corev1.Pod) string {
	return filepath.Join(b.Dir, "netns", string(pod.UID))
}

// attachPod creates a pod's network namespace, runs CNI ADD, and records its duration and the pod's IP in p.
func (a *agent) attachPod(ctx context.Context, p *runningPod) error {
	ns, err := nsenter.New()
	if err != nil {
		return err
	}
	path := a.bench.podNetnsPath(p.pod)
	if err := errors.Join(os.WriteFile(path, nil, 0o600), unix.Mount(netnsPath(ns), path, "", unix.MS_BIND, ""), ns.Close()); err != nil {
		return fmt.Errorf("mount the network namespace of pod %s: %w", p.pod.Name, err)
	}
	start := time.Now()
	out, err := a.runCNI(ctx, "ADD", p.pod)
	if err != nil {
		return err
	}
	p.addTime = time.Since(start)
	var result struct{ IPs []struct{ Address string } }
	if err := json.Unmarshal(out, &result); err != nil || len(result.IPs) == 0 {
		return fmt.Errorf("CNI ADD returned no IP: %s", out)
	}
	p.address, _, _ = strings.Cut(result.IPs[0].Address, "/")
	return nil
}

func (a *agent) detachPod(ctx context.Context, pod *corev1.Pod) error {
	_, err := a.runCNI(ctx, "DEL", pod)
	return errors.Join(err, unix.Unmount(a.bench.podNetnsPath(pod), unix.MNT_DETACH))
}

func (a *agent) runCNI(ctx context.Context, command string, pod *corev1.Pod) (out []byte, err error) {
	cmd := exec.CommandContext(ctx, filepath.Join(a.bench.Bin, "kith-cni"))
	cmd.Stdin = strings.NewReader(fmt.Sprintf(cniConfig, a.socketPath()))
	cmd.Env = []string{
		"CNI_COMMAND=" + command, "CNI_CONTAINERID=" + string(pod.UID), "CNI_NETNS=" + a.bench.podNetnsPath(pod), "CNI_IFNAME=eth0", "CNI_PATH=" + a.bench.Bin,
		fmt.Sprintf("CNI_ARGS=IgnoreUnknown=1;K8S_POD_NAMESPACE=%s;K8S_POD_NAME=%s;K8S_POD_UID=%s", pod.Namespace, pod.Name, pod.UID),
	}
	if err := nsenter.Do(a.netns, func() error { out, err = cmd.Output(); return err }); err != nil {
		return nil, fmt.Errorf("run CNI %s for pod %s: %w: %s", command, pod.Name, err, out)
	}
	return out, nil
}
