//go:build kernel

package agent

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/containernetworking/cni/libcni"
	"github.com/containernetworking/cni/pkg/types"
	types100 "github.com/containernetworking/cni/pkg/types/100"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/conntrack/kernel"
)

// runtimeLab is an agentLab whose pods a runtime starts through the real plugins. The node has five IPs of each family.
type runtimeLab struct {
	agentLab
	agent     Options
	stopAgent func()
	runtime   *libcni.CNIConfig
	sandboxes int
}

func inRuntimeLab(t *testing.T, test func(*runtimeLab)) {
	const binVariable = "KITH_TEST_PLUGINS"
	bin := os.Getenv(binVariable)
	if bin == "" {
		bin = t.TempDir()
		for name, source := range map[string]string{
			"kith-cni": "github.com/kithnet/kith/cmd/kith-cni", cni.Portmap: "github.com/containernetworking/plugins/plugins/meta/portmap",
		} {
			if out, err := exec.Command("go", "build", "-o", filepath.Join(bin, name), source).CombinedOutput(); err != nil {
				t.Fatalf("build %s: %v\n%s", name, err, out)
			}
		}
	}
	inAgentLab(t, func(lab agentLab) {
		l := &runtimeLab{agentLab: lab, agent: lab.options(""), stopAgent: func() {}}
		l.runtime = libcni.NewCNIConfigWithCacheDir([]string{bin}, lab.TempDir(), nil)
		l.api.writeNode(l.T, watch.Modified, newAPINode("n1", 1, "192.0.2.1", "10.244.1.0/29", "fd00::/125"))
		l.api.write(watch.Added, "namespaces", &unstructured.Unstructured{Object: map[string]any{"metadata": map[string]any{"name": "shop"}}})
		l.restartAgent()
		test(l)
	}, binVariable+"="+bin)
}

func (l *runtimeLab) restartAgent() {
	l.stopAgent()
	l.stopAgent = l.startAgent(l.agent)
	l.awaitReport(l.agent, "the agent is ready", func(r agentapi.Report) bool { return r.Ready })
}

// network returns Kith's configuration list, with further plugins after it.
func (l *runtimeLab) network(chained string) *libcni.NetworkConfigList {
	list, err := libcni.NetworkConfFromBytes(fmt.Appendf(nil, `{"cniVersion": "1.1.0", "name": "kith", "plugins": [
		{"type": "kith-cni", "socket": %q, "capabilities": {"portMappings": true}} %s]}`, l.agent.Config.Socket(), chained))
	mustDo(l, "parse the network", err)
	return list
}

// newSandbox creates a pod in the API, and a new sandbox for it.
func (l *runtimeLab) newSandbox(pod string, hostPorts ...int) *libcni.RuntimeConf {
	l.api.write(watch.Modified, "pods", &unstructured.Unstructured{Object: map[string]any{
		"metadata": map[string]any{"namespace": "shop", "name": pod, "uid": pod}, "spec": map[string]any{"nodeName": "n1"},
	}})
	var mappings []map[string]any
	for _, port := range hostPorts {
		mappings = append(mappings, map[string]any{"hostPort": port, "containerPort": 80, "protocol": "tcp"})
	}
	l.sandboxes++
	return &libcni.RuntimeConf{
		ContainerID: fmt.Sprint("sandbox", l.sandboxes), IfName: "eth0", NetNS: kithtest.Sandbox(l), CapabilityArgs: map[string]any{"portMappings": mappings},
		Args: [][2]string{{"IgnoreUnknown", "1"}, {"K8S_POD_NAMESPACE", "shop"}, {"K8S_POD_NAME", pod}, {"K8S_POD_UID", pod}},
	}
}

func (l *runtimeLab) add(sandbox *libcni.RuntimeConf) (ips []netip.Addr) {
	l.Helper()
	result, err := l.runtime.AddNetworkList(l.Context(), l.network(""), sandbox)
	mustDo(l, "ADD "+sandbox.ContainerID, err)
	for _, ip := range result.(*types100.Result).IPs {
		ips = append(ips, netip.MustParseAddr(ip.Address.IP.String()))
	}
	return ips
}

func (l *runtimeLab) del(sandbox *libcni.RuntimeConf) {
	l.Helper()
	mustDo(l, "DEL "+sandbox.ContainerID, l.runtime.DelNetworkList(l.Context(), l.network(""), sandbox))
}

// churn starts and deletes enough pods to get every free IP, and returns their IPs.
func (l *runtimeLab) churn() (ips []netip.Addr) {
	for range 6 {
		stranger := l.newSandbox("stranger")
		ips = append(ips, l.add(stranger)...)
		l.del(stranger)
	}
	return ips
}

// abortAdd tries to start a pod while a chained plugin is missing, and discards the sandbox as a runtime does.
func (l *runtimeLab) abortAdd(pod string, hostPorts ...int) {
	l.Helper()
	sandbox, broken := l.newSandbox(pod, hostPorts...), l.network(`, {"type": "missing"}`)
	_, addErr := l.runtime.AddNetworkList(l.Context(), broken, sandbox)
	for _, err := range []error{addErr, l.runtime.DelNetworkList(l.Context(), broken, sandbox)} {
		if err == nil || !strings.Contains(err.Error(), `failed to find plugin "missing"`) {
			l.Fatalf("got the error %v, want one about the missing plugin", err)
		}
	}
	veth, err := netlink.LinkByName(cni.Key{ContainerID: sandbox.ContainerID, IfName: sandbox.IfName}.HostInterface())
	mustDo(l, "find the veth", err)
	mustDo(l, "discard the sandbox", errors.Join(netlink.LinkDel(veth), unix.Unmount(sandbox.NetNS, unix.MNT_DETACH), os.Remove(sandbox.NetNS)))
}

func TestIPThatASilentNodeKnowsIsReusedLast(t *testing.T) {
	inRuntimeLab(t, func(l *runtimeLab) {
		trusted := l.newSandbox("trusted")
		known := l.add(trusted)
		silent := newAPINode("n2", 2, "192.0.2.2", "10.244.2.0/24")
		l.api.writeNode(l.T, watch.Added, silent)
		l.awaitReport(l.agent, "the agent knows n2", func(r agentapi.Report) bool { return len(r.Members) == 2 })
		l.del(trusted)
		for _, when := range []string{"before", "after"} {
			if got := l.churn(); slices.Contains(got, known[0]) || slices.Contains(got, known[1]) {
				l.Fatalf("%s a restart: got the IPs %v, want none of %v", when, got, known)
			}
			l.restartAgent()
		}
		l.api.writeNode(l.T, watch.Deleted, silent)
		l.awaitReport(l.agent, "the agent forgets n2", func(r agentapi.Report) bool { return len(r.Members) == 1 })
		if got := l.churn(); !slices.Contains(got, known[0]) {
			l.Errorf("without the silent node: got the IPs %v, want %v among them", got, known[0])
		}
	})
}

// The entries are those that a pod's last packets leave if the table is flushed during its DEL.
func TestReusedIPInheritsNoEntryThatOutlastedItsDel(t *testing.T) {
	inRuntimeLab(t, func(l *runtimeLab) {
		freed, servers := l.churn()[:2], kithtest.Addrs("198.51.100.7", "2001:db8::7")
		for i, family := range []netlink.InetFamily{unix.AF_INET, unix.AF_INET6} {
			pod, server := net.IP(freed[i].AsSlice()), net.IP(servers[i].AsSlice())
			mustDo(l, "create an entry", netlink.ConntrackCreate(netlink.ConntrackTable, family, &netlink.ConntrackFlow{
				FamilyType: uint8(family), TimeOut: 3600,
				Forward: netlink.IPTuple{Protocol: unix.IPPROTO_UDP, SrcIP: pod, SrcPort: 4000, DstIP: server, DstPort: 5000},
				Reverse: netlink.IPTuple{Protocol: unix.IPPROTO_UDP, SrcIP: server, SrcPort: 5000, DstIP: pod, DstPort: 4000},
			}))
		}
		l.restartAgent()
		for assigned := []netip.Addr{}; !slices.Contains(assigned, freed[0]) || !slices.Contains(assigned, freed[1]); {
			assigned = append(assigned, l.add(l.newSandbox(fmt.Sprint("next", len(assigned))))...)
		}
		mustDo(l, "list the entries", kernel.New("/proc/sys").Each(func(c conntrack.Connection, _ func() conntrack.EntryKey) {
			if slices.Contains(servers, c.ServerIP) {
				l.Errorf("got a connection from %s to %s, want none", c.ClientIP, c.ServerIP)
			}
		}))
	})
}

// useIPTables makes portmap find the given variant of iptables, or for "" only nft. It returns a function that lists
// the rules that translate a host port.
func (l *runtimeLab) useIPTables(variant string) (rulesOf func(port int) []string) {
	dir, programs, list := l.TempDir(), map[string]string{"nft": "nft", "sh": "sh"}, "nft list ruleset"
	if variant != "" {
		programs["iptables"], programs["ip6tables"] = "iptables-"+variant, "ip6tables-"+variant
		list = "iptables -w -t nat -S; ip6tables -w -t nat -S"
	}
	for name, program := range programs {
		path, err := exec.LookPath(program)
		mustDo(l, "link "+program, errors.Join(err, os.Symlink(path, filepath.Join(dir, name))))
	}
	l.Setenv("PATH", dir)
	return func(port int) (rules []string) {
		out, err := exec.Command("sh", "-ec", list).Output()
		mustDo(l, list, err)
		for line := range strings.Lines(string(out)) {
			if strings.Contains(line, fmt.Sprint("dport ", port)) && strings.Contains(strings.ToLower(line), "dnat") {
				rules = append(rules, line)
			}
		}
		return rules
	}
}

func TestHostPortOfNftablesGoesBeforeItsIPIsFreed(t *testing.T) {
	inRuntimeLab(t, func(l *runtimeLab) { l.checkHostPortsGoWithTheirIPs(l.useIPTables("")) })
}

func TestHostPortOfIPTablesGoesBeforeItsIPIsFreed(t *testing.T) {
	inRuntimeLab(t, func(l *runtimeLab) { l.checkHostPortsGoWithTheirIPs(l.useIPTables("nft")) })
}

// checkHostPortsGoWithTheirIPs frees an IP in each way that sends portmap no DEL.
func (l *runtimeLab) checkHostPortsGoWithTheirIPs(rulesOf func(port int) []string) {
	const runningPort = 7000
	running := l.newSandbox("running", runningPort)
	l.add(running)
	for i, tt := range []struct {
		name string
		free func()
	}{
		{"next attempt", func() { next := l.newSandbox("web", 9000); l.add(next); l.del(next) }},
		{"start of the agent", l.restartAgent},
		{"GC", func() {
			valid := &libcni.GCArgs{ValidAttachments: []types.GCAttachment{{ContainerID: running.ContainerID, IfName: running.IfName}}}
			mustDo(l, "GC", l.runtime.GCNetworkList(l.Context(), l.network(""), valid))
		}},
		{"DEL without port mappings", func() {
			l.del(&libcni.RuntimeConf{ContainerID: fmt.Sprint("sandbox", l.sandboxes), IfName: "eth0"})
		}},
		{"exhaustion", func() {
			for i := range 4 {
				l.add(l.newSandbox(fmt.Sprint("filler", i)))
			}
		}},
	} {
		port := 8000 + i
		l.abortAdd("web", port)
		if got := rulesOf(port); len(got) != 2 {
			l.Fatalf("%s: got the rules %q after the aborted ADD, want one for each family", tt.name, got)
		}
		tt.free()
		if got := rulesOf(port); len(got) > 0 {
			l.Errorf("%s: got the rules %q, want none", tt.name, got)
		}
	}
	if got := rulesOf(runningPort); len(got) != 2 {
		l.Errorf("running pod: got the rules %q, want one for each family", got)
	}
}

func TestHostPortOfLegacyIPTablesLeadsToNoOtherPod(t *testing.T) {
	kithtest.RequireLegacyIPTables(t)
	inRuntimeLab(t, func(l *runtimeLab) {
		rulesOf := l.useIPTables("legacy")
		for range 7 { // more attempts than IPs
			l.abortAdd("web", 8000)
		}
		l.restartAgent()
		rules := rulesOf(8000)
		if len(rules) != 2 {
			l.Errorf("got the rules %q, want only those of the last attempt", rules)
		}
		for _, ip := range l.churn() {
			if strings.Contains(strings.Join(rules, ""), netip.AddrPortFrom(ip, 80).String()) {
				l.Errorf("got the IP %s for another pod, want none of the rules %q", ip, rules)
			}
		}
	})
}

// Each pod is replaced after one aborted attempt, as a Job's is. No pod runs at the end.
func TestAbortedHostPortPodsDoNotUseUpIPsWithLegacyIPTables(t *testing.T) {
	kithtest.RequireLegacyIPTables(t)
	inRuntimeLab(t, func(l *runtimeLab) {
		l.useIPTables("legacy")
		for i := range 5 {
			l.abortAdd(fmt.Sprint("job", i), 8000)
		}
		l.restartAgent()
		l.add(l.newSandbox("healthy"))
	})
}

// The only free IP has a rule, and the other four belong to abandoned sandboxes without host ports.
func TestAbandonedIPsAreFreedIfOnlyAHostPortTargetIsFree(t *testing.T) {
	kithtest.RequireLegacyIPTables(t)
	inRuntimeLab(t, func(l *runtimeLab) {
		l.useIPTables("legacy")
		l.abortAdd("web", 8000)
		l.restartAgent()
		for i := range 4 {
			l.abortAdd(fmt.Sprint("plain", i))
		}
		l.add(l.newSandbox("healthy"))
	})
}

// The pod is replaced by one with the same host port, before and after a restart of the agent.
func TestHostPortOfReplacedPodGoesWithLegacyIPTables(t *testing.T) {
	kithtest.RequireLegacyIPTables(t)
	inRuntimeLab(t, func(l *runtimeLab) {
		rulesOf := l.useIPTables("legacy")
		for i, meanwhile := range []func(){func() {}, l.restartAgent} {
			l.abortAdd(fmt.Sprint("old", i), 8000+i)
			meanwhile()
			l.add(l.newSandbox(fmt.Sprint("new", i), 8000+i))
		}
		for _, port := range []int{8000, 8001} {
			if got := rulesOf(port); len(got) != 2 {
				l.Errorf("got the rules %q, want only those of the new pod", got)
			}
		}
	})
}

func TestRunningPodKeepsLegacyHostPortAfterJournalIsLost(t *testing.T) {
	kithtest.RequireLegacyIPTables(t)
	inRuntimeLab(t, func(l *runtimeLab) {
		rulesOf := l.useIPTables("legacy")
		l.add(l.newSandbox("running", 7000))
		l.stopAgent()
		l.stopAgent = func() {}
		mustDo(l, "delete the journal", os.RemoveAll(filepath.Join(l.agent.Config.StateDir, "ipam")))
		l.restartAgent()
		l.add(l.newSandbox("new", 8000))
		if got := rulesOf(7000); len(got) != 2 {
			l.Errorf("got the rules %q, want one for each family", got)
		}
	})
}

func TestPodStartsIfPortmapCannotDeleteLegacyHostPort(t *testing.T) {
	kithtest.RequireLegacyIPTables(t)
	inRuntimeLab(t, func(l *runtimeLab) {
		path := os.Getenv("PATH")
		l.useIPTables("legacy")
		l.abortAdd("old", 8000)
		l.Setenv("PATH", path)
		l.useIPTables("nft")
		l.add(l.newSandbox("new", 8001))
	})
}
