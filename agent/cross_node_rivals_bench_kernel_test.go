//go:build kernel

package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"github.com/kithnet/kith/cni"
	identitykube "github.com/kithnet/kith/identity/kube"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/enforce"
	policykube "github.com/kithnet/kith/policy/kube"
)

// rivalScenario is a cluster's objects, and the rules that flannel and kube-router generated for them. Package
// e2e/internal/instructions writes it, and describes its fields.
type rivalScenario struct {
	Pods     []*corev1.Pod
	Policies []*networkingv1.NetworkPolicy
	Nodes    [2]struct{ Flannel, KubeRouter, IPSets, MiddlePodIP string }
}

// BenchmarkCrossNodeRivals is like BenchmarkCrossNode over IPv4, but compares Kith with flannel and kube-router. All
// sides have the same tunnel, pods and policies. They differ in their rules, and in how they attach a pod.
func BenchmarkCrossNodeRivals(b *testing.B) {
	path := os.Getenv("KITH_BENCH_SCENARIOS")
	if path == "" {
		b.Skip("NOT MEASURED: make bench-instructions generates the rules of flannel and kube-router")
	}
	data, err := os.ReadFile(path)
	mustDo(b, "read the scenarios", err)
	var scenarios []rivalScenario
	mustDo(b, "decode the scenarios", json.Unmarshal(data, &scenarios))
	baseline := newBaseline(0, workloads())
	baseline.compare(b, "flannel", scenarios[0].loadFlannel) // its rules do not depend on the pods
	for _, s := range scenarios {
		size := fmt.Sprintf("pods=%d", len(s.Pods)/len(s.Nodes))
		baseline.compare(b, size+"/kube-router", s.loadKubeRouter)
		baseline.compare(b, size+"/kith", s.loadKith)
	}
	smallest := scenarios[0]
	baseline.compare(b, "no-gro-timeout", func(l crossNodeLab) {
		smallest.loadKith(l)
		l.setGROTimeout(0)
	})
	baseline.compare(b, "only-routing-rules", smallest.loadKithAndRun("delete table inet kith"))
	baseline.compare(b, "only-empty-chains", smallest.loadKithAndRun("flush table inet kith"))
	baseline.workloads = []workload{connections(connectionRate)}
	baseline.compare(b, "record=denied", smallest.loadKithRecordingDenials)
	newBaseline(0, []workload{connections(10)}).compare(b, "rate=10", smallest.loadKith)
	newBaseline(0, []workload{distinctFlows()}).compare(b, "distinct", smallest.withDistinctPortsAllowed().loadKith)
}

func (s rivalScenario) loadKithRecordingDenials(l crossNodeLab) {
	l.recording.flows.Record = config.RecordDenied
	s.loadKith(l)
}

// loadKithAndRun removes a part of Kith with an nft command, to show what the rest costs.
func (s rivalScenario) loadKithAndRun(command string) func(crossNodeLab) {
	return func(l crossNodeLab) {
		s.loadKithRecordingDenials(l)
		for _, n := range l.nodes {
			n.table.Close() // only the owner's socket may change the table
			l.runOn(n, command, "nft", "-f", "-")
		}
	}
}

// withDistinctPortsAllowed returns s with one more policy, which allows the ports of distinctFlows between all pods.
func (s rivalScenario) withDistinctPortsAllowed() rivalScenario {
	p := s.Policies[0].DeepCopy()
	ports := []networkingv1.NetworkPolicyPort{{Port: new(intstr.FromInt32(firstDistinctPort)), EndPort: new(int32(lastDistinctPort))}}
	p.Name, p.Spec.PodSelector = "distinct", metav1.LabelSelector{}
	p.Spec.Ingress[0].Ports, p.Spec.Egress[0].Ports = ports, ports
	s.Policies = append(slices.Clone(s.Policies), p)
	return s
}

func (s rivalScenario) loadFlannel(l crossNodeLab) {
	s.bridgeMiddlePods(l)
	for i, n := range l.nodes {
		l.runOn(n, s.Nodes[i].Flannel, "iptables-nft-restore")
	}
	mustDo(l, "connect to another port without policies", l.connectToOtherPort())
}

func (s rivalScenario) loadKubeRouter(l crossNodeLab) {
	s.bridgeMiddlePods(l)
	for i, n := range l.nodes {
		l.runOn(n, s.Nodes[i].IPSets, "ipset", "restore")
		l.runOn(n, s.Nodes[i].KubeRouter, "iptables-nft-restore")
	}
	if err := l.connectToOtherPort(); !isRefused(err) {
		l.Fatalf("connection to another port: got %v, want a refusal", err)
	}
}

func (s rivalScenario) loadKith(l crossNodeLab) {
	s.attachMiddlePods(l)
	objects := crossNodeObjects{attachments: map[string][]compile.Attachment{}}
	for _, p := range s.Pods {
		pod, err := identitykube.ConvertPod(p)
		mustDo(l, "convert a pod", err)
		objects.pods = append(objects.pods, pod)
		objects.attachments[p.Spec.NodeName] = append(objects.attachments[p.Spec.NodeName], enforce.ConvertAttachment(attachmentOfPod(p)))
	}
	for _, p := range s.Policies {
		translated, problems := policykube.Translate(p)
		if len(problems) > 0 {
			l.Fatalf("translate policy %s: %v", p.Name, problems)
		}
		objects.policies = append(objects.policies, translated)
	}
	for _, n := range l.nodes {
		n.apiNode.PodCIDRs = n.apiNode.PodCIDRs[:1] // the scenario's cluster has only IPv4
	}
	l.enforceWithDefaults(objects, tunnelUnderlayMTU, func(*compile.Network) {})
}

// attachMiddlePods gives the measured pods an interface. The other pods exist only in the rules.
func (s rivalScenario) attachMiddlePods(l crossNodeLab) {
	for i, n := range l.nodes {
		for _, p := range s.Pods {
			if p.Status.PodIP == s.Nodes[i].MiddlePodIP {
				l.replacePod(n, attachmentOfPod(p))
			}
		}
	}
}

// flannelBridgeConfig is what flannel's CNI plugin passes to the bridge plugin, with the delegate settings of flannel's
// manifest. The range of one IP makes host-local assign the scenario's IP.
const flannelBridgeConfig = `{
	"cniVersion": "1.0.0", "name": "cbr0", "type": "bridge", "mtu": %d,
	"isGateway": true, "isDefaultGateway": true, "hairpinMode": true, "ipMasq": false,
	"ipam": {
		"type": "host-local", "dataDir": %q, "routes": [{"dst": "10.244.0.0/16"}],
		"ranges": [[{"subnet": %q, "rangeStart": %[4]q, "rangeEnd": %[4]q}]]
	}
}`

// bridgeMiddlePods is like attachMiddlePods, but the real bridge plugin attaches the pods, as it does for flannel.
func (s rivalScenario) bridgeMiddlePods(l crossNodeLab) {
	plugins := os.Getenv("KITH_BENCH_PLUGINS")
	for i, n := range l.nodes {
		ip, cidr := s.Nodes[i].MiddlePodIP, n.apiNode.PodCIDRs[0]
		add := exec.Command(filepath.Join(plugins, "bridge"))
		add.Env = []string{"CNI_COMMAND=ADD", "CNI_CONTAINERID=pod", "CNI_IFNAME=eth0", "CNI_NETNS=" + n.pod.path, "CNI_PATH=" + plugins}
		add.Stdin = strings.NewReader(fmt.Sprintf(flannelBridgeConfig, n.attachment.MTU, l.TempDir(), cidr, ip))
		mustDo(l, "remove Kith's pod and its route for unassigned IPs", n.do(func() error {
			veth := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: n.attachment.HostInterface}}
			return errors.Join(netlink.LinkDel(veth), netlink.RouteDel(&netlink.Route{Dst: ipNet(cidr), Type: unix.RTN_UNREACHABLE}))
		}))
		mustDo(l, "run the bridge plugin", n.do(func() error {
			if out, err := add.CombinedOutput(); err != nil {
				return fmt.Errorf("%w: %s", err, out)
			}
			// flannel refuses to start without br_netfilter.
			return os.WriteFile("/proc/sys/net/bridge/bridge-nf-call-iptables", []byte("1"), 0)
		}))
		n.attachment.Addresses = kithtest.Addrs(ip)
	}
}

func attachmentOfPod(p *corev1.Pod) cni.Attachment {
	a := cni.NewAttachment(cni.Request{
		Key: cni.Key{ContainerID: p.Name, IfName: "eth0"}, Config: cni.NetConf{Name: "kith"},
		Pod: cni.Pod{Namespace: p.Namespace, Name: p.Name, UID: string(p.UID)},
	}, tunnelUnderlayMTU-60)
	a.Addresses = kithtest.Addrs(p.Status.PodIP)
	return a
}
