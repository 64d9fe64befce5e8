//go:build e2e

package arm64

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/guest"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const agentConfig = "encryptNodes: true"

// podManifest tolerates all taints, because a Node without a kubelet is not ready.
const podManifest = `{apiVersion: v1, kind: Pod, metadata: {name: %[1]s, labels: {app: %[1]s}}, spec: {nodeName: %s,
  tolerations: [{operator: Exists}], containers: [{name: main, image: "` + artifacts.BusyboxImage + `", command: [sleep, "86400"]}]}}`

const policyManifest = `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: server}, spec: {
  podSelector: {matchLabels: {app: server}}, ingress: [{from: [{podSelector: {matchLabels: {app: client}}}], ports: [{port: 80}]}]}}`

// bootScript replaces the node's services. It serves port 9100 once the guest's shell accepts commands.
const bootScript = `ln -s %[1]s/programs/* /usr/bin/
mkdir -p /etc/cni/net.d /opt/cni/bin /run/netns /run/wireguard /run/secrets/kubernetes.io /srv
cp -a %[1]s/var/kith %[1]s/var/kith-install /var/lib/
ln -s /etc/serviceaccount /run/secrets/kubernetes.io/
modprobe tun
sysctl -qw net.ipv6.conf.all.forwarding=1
{ seq 20000; uname -m; } >/srv/index.html
until stty -F /dev/ttyS1 | grep -q -- -icanon; do sleep 1; done
exec busybox httpd -f -p 9100 -h /srv
`

// cniScript calls the installed plugin for the pod server. Its arguments are the operation and the pod's UID.
const cniScript = `export CNI_COMMAND=$1 CNI_CONTAINERID=server CNI_NETNS=/run/netns/server CNI_IFNAME=eth0 CNI_PATH=/opt/cni/bin
export CNI_ARGS="IgnoreUnknown=1;K8S_POD_NAMESPACE=default;K8S_POD_NAME=server;K8S_POD_UID=$2"
echo '{"cniVersion": "1.0.0", "name": "lo", "type": "loopback"}' | CNI_IFNAME=lo /opt/cni/bin/loopback >/dev/null
echo '{"cniVersion": "1.0.0", "name": "kith", "type": "kith-cni", "runtimeConfig": {
  "portMappings": [{"hostPort": 8000, "containerPort": 80, "protocol": "tcp"}],
  "bandwidth": {"ingressRate": 100000000, "ingressBurst": 10000000}}}' | /opt/cni/bin/kith-cni
`

// mixedCluster has an amd64 node with the pod client, and an arm64 node in a guest.
type mixedCluster struct {
	*fixture.Cluster
	system guest.System
}

func TestARM64ProgramsWorkWithAMD64Node(t *testing.T) {
	c := startMixedCluster(t)
	c.inGuest("kith-agent install-cni && systemctl start kith-agent")
	c.awaitAgent("kernel")
	uid, ips := c.addServerPod()
	c.awaitPort(ips, "81")
	c.awaitPort([]string{c.Members[1].Addresses[0].String()}, "8000")
	c.Await("node traffic uses the tunnel", func() error {
		return c.checkInGuest(fmt.Sprintf("ip route get %s ipproto tcp dport 9100", c.Members[0].Addresses[0]), "dev kith")
	})
	for _, ip := range c.Members[1].Addresses {
		c.Await("the nodes connect", func() error {
			_, err := c.ExecOutput(c.NodeName(0), curl(ip)...)
			return err
		})
	}

	c.MustApply(policyManifest)
	c.awaitPolicy(ips)
	c.inGuest(`printf 'default/client default/server %s\n' '80/TCP allow' '81/TCP deny' >/tmp/expected && ` +
		"kith --kubeconfig /etc/admin.conf --request-timeout=2m policy matrix --from default/client --to default/server --ports 80/TCP,81/TCP --expect /tmp/expected")
	c.Await("the arm64 CLI queries the amd64 agent", func() error {
		return c.checkInGuest("kith --kubeconfig /etc/admin.conf status --request-timeout=2m --node "+c.NodeName(0), c.NodeName(0))
	})

	t.Log("removing WireGuard from the guest's kernel")
	c.inGuest("systemctl stop kith-agent && rm $(modinfo -n wireguard) && rmmod wireguard && systemctl start kith-wireguard kith-agent")
	c.awaitAgent("userspace")
	c.awaitPolicy(ips)

	c.inGuest("sh -e /etc/cni.sh DEL " + uid)
	if links := c.inGuest("ip link show type veth"); links != "" {
		t.Errorf("got these interfaces after DEL, want none:\n%s", links)
	}
}

// startMixedCluster installs Kith on two amd64 nodes, and then moves the worker's address and state to an arm64 guest.
func startMixedCluster(t *testing.T) (c mixedCluster) {
	builder := fixture.NewBuilder(t)
	kernel, err := guest.FetchSeries(t.Context(), builder, guest.ARM64)
	fixture.Must(t, err)
	programs, err := builder.KithPrograms(t.Context(), guest.ARM64)
	fixture.Must(t, err)

	c.Cluster = fixture.Up(t, cluster.Spec{Name: fixture.ClusterName("arm64"), Nodes: 2, Stack: cluster.Dual}, artifacts.Demo)
	c.Poller = fixture.Poller{Timeout: 10 * time.Minute, Interval: 3 * time.Second}
	worker := c.NodeName(1)
	c.Must(c.BuildKith(t.Context()))
	c.WaitForNodes()
	c.MustKubectl("cordon", worker)
	c.Must(c.InstallKith(t.Context(), agentConfig))
	c.MustApply(fmt.Sprintf(podManifest, "client", c.NodeName(0)))
	c.Must(os.CopyFS(filepath.Join(c.NodeDir(worker), "programs"), os.DirFS(programs)))
	c.system, err = c.MoveToSystemdGuest(t.Context(), worker, kernel, guest.Systemd{Builder: builder, Files: c.guestFiles()})
	c.Must(err)
	fixture.RaiseEmulatorPriority(t, c.Members[1].Process.PID)
	c.Await("the guest has booted", func() error {
		_, err := c.OutsideRun(t.Context(), curl(c.Members[1].Addresses[0])...)
		return err
	})
	return c
}

func curl(node netip.Addr) []string {
	return []string{"curl", "-gsSf", "--noproxy", "*", "-m", "20", "-o", "/dev/null", "http://" + netip.AddrPortFrom(node, 9100).String()}
}

// guestFiles returns the guest's scripts and units, and what the kubelet would give to the agent's pod.
func (c mixedCluster) guestFiles() map[string]string {
	worker := c.NodeName(1)
	pod, uid, _ := strings.Cut(c.MustKubectl("-n", "kith-system", "get", "pods", "-l", "app.kubernetes.io/name=kith",
		"--field-selector=spec.nodeName="+worker, "-o=jsonpath={.items[0].metadata.name} {.items[0].metadata.uid}"), " ")
	kubeconfig, err := os.ReadFile(c.Kubeconfig())
	c.Must(err)
	return map[string]string{
		"etc/node.sh":        fmt.Sprintf(bootScript, c.NodeDir(worker)),
		"etc/cni.sh":         cniScript,
		"etc/admin.conf":     string(kubeconfig),
		"etc/kith/kith.yaml": agentConfig,

		"etc/serviceaccount/namespace": "kith-system",
		"etc/serviceaccount/ca.crt":    c.MustKubectl("get", "configmap/kube-root-ca.crt", `-o=jsonpath={.data.ca\.crt}`),
		"etc/serviceaccount/token": c.MustKubectl("-n", "kith-system", "create", "token", "kith", "--duration=3h",
			"--bound-object-kind=Pod", "--bound-object-name="+pod),

		"etc/systemd/system/kith-wireguard.service": "[Service]\nExecStart=kith-wireguard --config=/etc/kith/kith.yaml\n",
		"etc/systemd/system/kith-agent.service": fmt.Sprintf("[Service]\nExecStart=kith-agent\nEnvironment=NODE_NAME=%s POD_NAME=%s POD_UID=%s "+
			"KUBERNETES_SERVICE_HOST=%s KUBERNETES_SERVICE_PORT=6443\n", worker, pod, uid, c.Members[0].Addresses[0]),
	}
}

func (c mixedCluster) tryInGuest(command string) (string, error) {
	ctx, cancel := context.WithTimeout(c.T.Context(), c.Poller.Timeout)
	defer cancel()
	out, err := c.system.Run(ctx, command)
	if err != nil {
		return "", fmt.Errorf("%w\n%s", err, out)
	}
	return out, nil
}

func (c mixedCluster) inGuest(command string) string {
	c.T.Helper()
	out, err := c.tryInGuest(command)
	c.Must(err)
	return out
}

func (c mixedCluster) checkInGuest(command, want string) error {
	out, err := c.tryInGuest(command)
	if err != nil {
		return err
	}
	return fixture.Contains(out, want)
}

// awaitAgent waits until the arm64 CLI reports that the guest's agent is ready with the given WireGuard implementation.
func (c mixedCluster) awaitAgent(implementation string) {
	c.Await("the agent is ready with "+implementation+" WireGuard", func() error {
		return c.checkInGuest("kith status --local --request-timeout=2m -o json", `"kind": "`+implementation+`"`)
	})
}

// addServerPod does the work of the runtime and the kubelet for a pod in the guest that serves ports 80 and 81.
func (c mixedCluster) addServerPod() (uid string, ips []string) {
	c.MustApply(fmt.Sprintf(podManifest, "server", c.NodeName(1)))
	uid = c.MustKubectl("get", "pod/server", "-o=jsonpath={.metadata.uid}")
	out := c.inGuest("ip netns add server && sh -e /etc/cni.sh ADD " + uid)
	var result struct {
		IPs []struct{ Address netip.Prefix }
	}
	if err := json.Unmarshal([]byte(out), &result); err != nil || len(result.IPs) != 2 {
		c.T.Fatalf("got the result %s (%v), want two IPs", out, err)
	}
	for _, ip := range result.IPs {
		ips = append(ips, ip.Address.Addr().String())
	}
	c.MustKubectl("patch", "pod/server", "--subresource=status", "-p",
		fmt.Sprintf(`{"status": {"phase": "Running", "podIP": %[1]q, "podIPs": [{"ip": %[1]q}, {"ip": %q}]}}`, ips[0], ips[1]))
	c.inGuest("for port in 80 81; do ip netns exec server busybox httpd -p $port -h /srv; done")
	c.Must(c.checkInGuest("tc qdisc", "rate 100Mbit"))
	return uid, ips
}

// download makes the pod client fetch the guest's page, which fills many packets and ends with the architecture.
func (c mixedCluster) download(ip, port string) error {
	out, err := c.Kubectl(c.T.Context(), "exec", "client", "--", "sh", "-c", "timeout 15 wget -qO- 'http://"+net.JoinHostPort(ip, port)+"' | tail -1")
	if err != nil {
		return err
	}
	return fixture.Contains(out, "aarch64")
}

func (c mixedCluster) awaitPort(ips []string, port string) {
	for _, ip := range ips {
		c.Await("the client reaches "+net.JoinHostPort(ip, port), func() error { return c.download(ip, port) })
	}
}

// awaitPolicy waits until the client reaches the server's port 80, but not its port 81.
func (c mixedCluster) awaitPolicy(ips []string) {
	c.awaitPort(ips, "80")
	for _, ip := range ips {
		c.Await("the policy applies to "+ip, func() error {
			if c.download(ip, "81") == nil {
				return fmt.Errorf("port 81 of %s is open", ip)
			}
			return c.download(ip, "80")
		})
	}
}
