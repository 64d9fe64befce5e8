//go:build e2e

package multus

import (
	"fmt"
	"net/netip"
	"path/filepath"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/echo"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

func TestPodsWithSecondaryInterfacesKeepWorking(t *testing.T) {
	c := fixture.StartForInstaller(t, cluster.Spec{Name: "multus", Nodes: 2, Stack: cluster.Dual})
	c.Must(c.InstallKith(t.Context()))
	c.InstallCNIPlugins("macvlan", "static")
	c.Step("clients keep their source IPs", checkClients)
	c.Step("kubelet and API server", checkProbeAndProxy)
	c.AwaitKith("status", 0)
	installCRIOCalls(c)
	c.Step("restart of CRI-O", checkCRIORestart)
	c.Step("change of the runtime", checkRuntimeChange)
	c.Step("reserved hostPort on CRI-O", checkReservedHostPort)
	c.Step("missing chained plugin", checkMissingChainedPlugin)
	c.Step("egress gateway", checkBypassedGateway)
	c.Step("cleanup", func(c *fixture.Cluster) {
		// This file sorts after Kith's, because the node has no Multus for the runtime to call.
		const file = "/etc/cni/net.d/70-multus.conf"
		c.RunOnNode(1, `printf '{"cniVersion": "1.0.0", "name": "multus", "type": "multus", "delegates": [%s]}' "$(cat /etc/cni/net.d/05-kith.conflist)" >`+file)
		c.MustKith("uninstall --cleanup --yes", 0, "warning: node "+c.NodeName(1)+": "+file+" still calls Kith")
	})
}

// addMacvlan gives a pod on the first node the interface net1, with one of the spare addresses in each family.
func addMacvlan(c *fixture.Cluster, podNetns string, spare int) {
	node, ips := c.NodeName(0), c.SpareAddresses(spare)
	conf := fmt.Sprintf(`{"cniVersion": "1.0.0", "name": "lan", "type": "macvlan", "master": "eth0",
		"ipam": {"type": "static", "addresses": [{"address": "%s/24"}, {"address": "%s/64"}]}}`, ips[0], ips[1])
	env := []string{"CNI_COMMAND=ADD", "CNI_CONTAINERID=pod", "CNI_IFNAME=net1", "CNI_NETNS=" + podNetns, "CNI_PATH=" + filepath.Join(c.NodeDir(node), "cni-bin")}
	fixture.RunCommand(c.T, "", env, "nsenter", "--net="+fixture.NodeNetns(node), "sh", "-c", `echo "$0" | "$CNI_PATH/macvlan"`, conf)
}

func checkClients(base *fixture.Cluster) {
	c := echo.NewCluster(base)
	c.StartServers()
	server := c.Servers[0]
	paths := echo.PathsBetween(c.Servers[1], server)
	add := func(name, client string, ip netip.Addr, port int) {
		to := netip.AddrPortFrom(ip, uint16(port))
		paths = append(paths, echo.Path{Name: fmt.Sprint(name, " to ", to), ClientNetns: client, Network: "tcp", To: to})
	}
	for family, nodeIP := range server.Addresses {
		add("own node", fixture.NodeNetns(server.Name), server.PodIPs[family], echo.PodPort)
		for _, port := range []int{echo.HostPort, echo.PodNodePortBase} {
			add("own node", fixture.NodeNetns(server.Name), nodeIP, port)
			add("external host", c.OutsideNetns(), nodeIP, port)
		}
	}
	sources := func() map[string]netip.Addr {
		c.AwaitPaths(paths)
		seen := map[string]netip.Addr{}
		for _, p := range paths {
			source, err := p.Exchange()
			c.Must(err)
			seen[p.Name] = source
		}
		return seen
	}
	want := sources()
	addMacvlan(base, server.PodNetns, 0)
	for name, got := range sources() {
		if got != want[name] {
			c.T.Errorf("%s: got the source %s, want %s", name, got, want[name])
		}
	}
}

func checkProbeAndProxy(c *fixture.Cluster) {
	c.MustApply(fmt.Sprintf(`{apiVersion: v1, kind: Pod, metadata: {name: web, namespace: default}, spec: {nodeName: %s, containers: [{
  name: web, image: %q, command: [sh, -c, "busybox touch /etc/ready; exec httpd -f -p 8080 -h /etc"],
  readinessProbe: {httpGet: {port: 8080, path: /ready}, periodSeconds: 1, timeoutSeconds: 5}}]}}`, c.NodeName(0), artifacts.BusyboxImage))
	netns := c.PodNetns(c.NodeName(0), "web")
	c.MustKubectl("exec", "web", "--", "busybox", "rm", "/etc/ready")
	c.KubectlWithTimeout("wait", "--for=condition=Ready=false", "pod/web")
	addMacvlan(c, netns, 1)
	c.MustKubectl("exec", "web", "--", "busybox", "touch", "/etc/ready")
	c.KubectlWithTimeout("wait", "--for=condition=Ready", "pod/web")
	c.MustKubectl("get", "--raw", "/api/v1/namespaces/default/pods/web:8080/proxy/ready")
	c.AwaitKith("why node/"+c.NodeName(0)+" default/web:8080", 0)
}

// checkBypassedGateway selects the pod web, whose secondary interface is on the external host's network.
func checkBypassedGateway(c *fixture.Cluster) {
	gateway, external := c.Members[1], c.SpareAddresses(2)[0]
	_, err := c.OutsideRun(c.T.Context(), "ip", "address", "add", external.String(), "dev", "eth0")
	c.Must(err)
	c.MustKubectl("label", "pod/web", "app=web")
	c.MustApply(fmt.Sprintf(`{apiVersion: kith.network/v1alpha1, kind: EgressGateway, metadata: {name: web}, spec: {
  subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: web}}}}, destinations: [%s/32], nodes: [%s], addresses: [%s]}}`,
		external, gateway.Name, gateway.Addresses[0]))
	c.AwaitKith("status", 1, "error EgressGatewayBypassed", "default/web", "net1")
	c.AwaitKith(fmt.Sprintf("why default/web %s:8080 --probe", external), 0, "EgressGateway web may be bypassed", "with the source "+c.SpareAddresses(1)[0].String())
}
