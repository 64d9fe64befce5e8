//go:build e2e

package firewall

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// guideCluster follows docs/policy/node-firewall.md. The operator works on the external host, through a VPN that
// ends on the first node.
type guideCluster struct {
	*testCluster
	page string
	// committed is the manifest of step 3.
	committed string
}

func TestManagementGuide(t *testing.T) {
	c := guideCluster{testCluster: withExternalOperator(fixture.Start(t, cluster.Spec{Name: "fwguide", Nodes: 3, Stack: cluster.IPv4}))}
	page, err := os.ReadFile(filepath.Join(c.RepoRoot, "docs", "policy", "node-firewall.md"))
	c.Must(err)
	c.page = string(page)
	for _, node := range c.Members {
		c.serve(fixture.NodeNetns(node.Name), 22, 9000)
	}
	c.connectThroughVPN(4501, netip.MustParseAddr("10.8.0.1"), netip.MustParseAddr("10.8.0.2"))
	for _, step := range []func(){c.tryAndCommit, c.addAddress, c.replaceAddress, c.recreateAfterEdits, c.revertTrialThroughGit, c.publishGitServer, c.rescue, c.tryThroughLoadBalancer, c.tryWithDeadNodeAndSocket} {
		step()
	}
}

// connectThroughVPN joins the external host and the first node with a UDP tunnel, and makes the CLI use it. The tunnel
// is VXLAN, because the kernel may lack WireGuard. The firewall sees no difference.
func (c *guideCluster) connectThroughVPN(port int, server, client netip.Addr) {
	const end = "ip link add vpn0 up type vxlan id 8 remote %s dstport %d; ip address add %s/24 dev vpn0"
	c.RunOnNode(0, fmt.Sprintf(end, c.OutsideAddresses()[0], port, server))
	c.onOutside(fmt.Sprintf(end, c.Members[0].Addresses[0], port, client))
	kubeconfig, err := os.ReadFile(c.Kubeconfig())
	c.Must(err)
	c.CLI.Kubeconfig = fixture.WriteTempFile(c.T, string(kubeconfig))
	c.setAPIServer(netip.AddrPortFrom(server, 6443))
	c.AwaitKubectlOutput("get node "+c.NodeName(0)+" -o jsonpath={.metadata.annotations}", server.String())
}

func (c *guideCluster) setAPIServer(server netip.AddrPort) {
	c.MustKubectl("--kubeconfig", c.CLI.Kubeconfig, "config", "set-cluster", c.Name, "--tls-server-name=kubernetes", "--server=https://"+server.String())
}

// example returns the first code block after the given text of the guide.
func (c *guideCluster) example(after string) string {
	return regexp.MustCompile("(?s)" + regexp.QuoteMeta(after) + ".*?```\\w+\n(.*?) *```").FindStringSubmatch(c.page)[1]
}

// push applies a manifest as a GitOps controller does. It does not force conflicts, so it fails if the trial still owns
// a field.
func (c *guideCluster) push(manifest string) {
	c.T.Helper()
	c.MustKubectl("apply", "--server-side", "--field-manager=git", "-f", fixture.WriteTempFile(c.T, manifest))
}

// try runs a trial that must be kept, and returns the manifest with the annotations that the command prints.
func (c *guideCluster) try(manifest string, texts ...string) string {
	c.T.Helper()
	out := c.MustKith("policy apply -f "+fixture.WriteTempFile(c.T, manifest), 0, texts...)
	manifest = regexp.MustCompile(`(?m)^  annotations: .*\n`).ReplaceAllString(manifest, "")
	annotations := regexp.MustCompile(`kith.network/management-confirmed(: "\w+"|-list: '.*')`).FindAllString(out, -1)
	return strings.Replace(manifest, "metadata:\n", "metadata:\n  annotations: {"+strings.Join(annotations, ", ")+"}\n", 1)
}

// awaitSSH waits until the first node's public SSH port admits exactly the given clients, of the unlisted client and
// the external host's own address.
func (c *guideCluster) awaitSSH(unlisted, operator bool) {
	c.T.Helper()
	c.awaitPort(c.nodePort(0, 22), unlisted)
	c.Await(fmt.Sprint("the operator's public address reaches SSH: ", operator), func() error {
		return checkConnects(c.OutsideNetns(), c.OutsideAddresses()[0], c.nodePort(0, 22), operator)
	})
}

func (c *guideCluster) requireVPNOnly() {
	c.T.Helper()
	c.awaitReasons("web", "Accepted Enforced Confirmed")
	c.awaitSSH(false, false)
	c.Must(checkConnects(c.OutsideNetns(), netip.Addr{}, netip.MustParseAddrPort("10.8.0.1:22"), true))
}

func (c *guideCluster) tryAndCommit() {
	// The test harness also uses the API server, so list it as the guide says for a CI system.
	manifest := strings.Replace(c.example("## 1."), "[10.8.0.0/24]", fmt.Sprintf("[10.8.0.0/24, %s/32]", c.MachineAddresses()[0]), 1)
	var lines []string
	for line := range strings.Lines(strings.NewReplacer("edge-1", c.NodeName(0)).Replace(c.example("## 2."))) {
		if !strings.HasPrefix(line, "$") { // compare each line up to its first part that varies
			lines = append(lines, regexp.MustCompile(`2026|10:04|192\.0\.2|DIGEST|LIST|\n`).Split(line, 2)[0])
		}
	}
	c.committed = c.try(manifest, lines...)
	c.push(c.committed)
	c.requireVPNOnly()
	for _, node := range c.Members {
		c.requireScan(node.Addresses[0], 80, 443)
	}
	fixture.CheckContains(c.T, c.MustKubectl("get", "nodefirewalls"), strings.SplitAfter(c.example("## 4."), "\n")[1], "web    True       True       True")
	c.MustKith("status", 0)
	c.MustKith("test --only firewalls", 0, "current on 3 nodes")

	c.T.Log("a cluster that is rebuilt from Git is restricted at once")
	c.recreate(c.committed)
	c.requireVPNOnly()
}

func (c *guideCluster) recreate(manifest string) {
	c.T.Helper()
	c.MustKubectl("delete", "nodefirewall", "web")
	c.awaitSSH(true, true)
	c.push(manifest)
}

func (c *guideCluster) withListEntry(entry string) string {
	return strings.Replace(c.committed, "[10.8.0.0/24", "["+entry, 1)
}

// whileUnlistedClientIsDenied fails the test if an unlisted client reaches SSH or the API server at any time during do.
func (c *guideCluster) whileUnlistedClientIsDenied(do func()) {
	done, result := make(chan struct{}), make(chan error, 1)
	go func() {
		for {
			err := errors.Join(c.checkPort("tcp", c.nodePort(0, 22), false), c.checkPort("tcp", c.nodePort(0, 6443), false))
			select {
			case <-done:
			default:
				if err == nil {
					continue
				}
			}
			result <- err
			return
		}
	}()
	func() { defer close(done); do() }()
	c.Must(<-result)
}

func (c *guideCluster) addAddress() {
	c.T.Log("an added address applies at once, which is also the rescue through Git")
	c.whileUnlistedClientIsDenied(func() {
		c.push(c.withListEntry(fmt.Sprintf("%s/32, 10.8.0.0/24", c.OutsideAddresses()[0])))
		c.awaitReasons("web", "Accepted Enforced Confirmed")
		c.awaitSSH(false, true)
		c.MustKith("status", 0)
		c.push(c.committed)
		c.requireVPNOnly()
	})
}

func (c *guideCluster) replaceAddress() {
	c.T.Log("a removal without a trial keeps the confirmed addresses")
	c.whileUnlistedClientIsDenied(func() {
		c.push(c.withListEntry(c.OutsideAddresses()[0].String() + "/32"))
		c.awaitReasons("web", "Accepted Enforced Unconfirmed")
		c.awaitSSH(false, true)
		c.AwaitKith("status", 1, "ManagementUnconfirmed") // the CLI uses the VPN
		c.push(c.committed)
		c.requireVPNOnly()
	})
}

func (c *guideCluster) recreateAfterEdits() {
	operator := c.OutsideAddresses()[0].String() + "/32"
	requireBothLists := func(reason string) {
		c.T.Helper()
		c.awaitReasons("web", "Accepted Enforced "+reason)
		c.awaitSSH(false, true)
		c.Must(checkConnects(c.OutsideNetns(), netip.Addr{}, netip.MustParseAddrPort("10.8.0.1:22"), true))
		c.AwaitKubectlOutput("get nodefirewall web -o jsonpath={.status.confirmed.from}", "10.8.0.0/24")
	}

	c.T.Log("an object that is recreated after an addition needs only the old digest")
	savedList := regexp.MustCompile(`, kith.network/management-confirmed-list: '.*'`)
	c.recreate(savedList.ReplaceAllString(c.withListEntry(operator+", 10.8.0.0/24"), ""))
	requireBothLists("Confirmed")

	c.T.Log("an object that is recreated after a removal keeps the confirmed addresses")
	c.recreate(c.withListEntry(operator))
	requireBothLists("Unconfirmed")
	c.push(c.committed)
	c.requireVPNOnly()
}

func (c *guideCluster) revertTrialThroughGit() {
	c.T.Log("Git takes over a trial's change, and reverts it")
	edited := strings.Replace(c.withListEntry("10.8.0.0/25"), "{port: 80}", "{port: 9000}", 1)
	edited = strings.Replace(edited, "  management:\n", "  management:\n    ports: [2200]\n", 1)
	c.whileUnlistedClientIsDenied(func() {
		c.push(c.try(edited))
		c.requireVPNOnly()
		c.awaitPort(c.nodePort(1, 9000), true)
		c.push(c.committed)
		c.requireVPNOnly()
		c.awaitPort(c.nodePort(1, 9000), false)
	})
	if ports := c.MustKubectl("get", "nodefirewall", "web", "-o", "jsonpath={.spec.management.ports}"); ports != "" {
		c.T.Errorf("got the management ports %s after the revert, want none", ports)
	}
}

func (c *guideCluster) publishGitServer() {
	c.T.Log("a rule for a load balancer's port 22 leaves the nodes' SSH closed")
	balancer := netip.AddrPortFrom(c.SpareAddresses(1)[0], 22)
	c.MustApply(fixture.IdlePod("git", c.NodeName(1)) + `---
{apiVersion: v1, kind: Service, metadata: {name: git}, spec: {type: LoadBalancer, selector: {app: git}, ports: [{port: 22, targetPort: 2222}]}}`)
	c.serve(c.PodNetns(c.NodeName(1), "git"), 2222)
	c.MustKubectl("patch", "service", "git", "--subresource=status", "-p", fmt.Sprintf(`{"status":{"loadBalancer":{"ingress":[{"ip":"%s"}]}}}`, balancer.Addr()))
	c.onOutside(fmt.Sprintf("ip route add %s via %s", balancer.Addr(), c.Members[0].Addresses[0]))
	rule := strings.Replace(c.example("To publish a Git server"), "192.0.2.100", balancer.Addr().String(), 1)
	c.whileUnlistedClientIsDenied(func() {
		c.push(strings.Replace(c.committed, "  management:\n", rule+"  management:\n", 1))
		c.awaitPort(balancer, true)
		c.requireVPNOnly()
		c.push(c.committed)
		c.awaitPort(balancer, false)
	})
}

func (c *guideCluster) rescue() {
	c.T.Log("the rescue from a node's console opens only the management ports")
	kubeconfig, err := os.ReadFile(c.Kubeconfig())
	c.Must(err)
	c.MustExec(c.NodeName(0), "sh", "-ec", `printf %s "$1" >/run/admin.conf; export KUBECONFIG=/run/admin.conf; `+c.example("From a node's console"), "sh", string(kubeconfig))
	c.awaitSSH(true, true)
	c.Must(c.checkPort("tcp", c.nodePort(0, 9000), false))
	c.push(c.committed)
	c.requireVPNOnly()
}

func (c *guideCluster) tryThroughLoadBalancer() {
	c.T.Log("a trial warns about a load balancer in front of the API server")
	balancer := netip.AddrPortFrom(c.OutsideAddresses()[0], 7443)
	c.onOutside(fmt.Sprintf("nft 'table ip balancer { chain out { type nat hook output priority -100; tcp dport %d dnat to 10.8.0.1:6443; }; "+
		"chain post { type nat hook postrouting priority 100; ct status dnat masquerade; }; }'", balancer.Port()))
	c.setAPIServer(balancer)
	c.CLI.Stdin = "n\n"
	c.MustKith("policy apply -f "+fixture.WriteTempFile(c.T, c.withListEntry("10.8.0.0/27")), 1, "all of its clients reach the API server")
	c.CLI.Stdin = "y\n"
	c.setAPIServer(netip.MustParseAddrPort("10.8.0.1:6443"))
	c.onOutside("nft delete table ip balancer")
	c.requireVPNOnly()
}

func (c *guideCluster) tryWithDeadNodeAndSocket() {
	c.T.Log("neither a dead node nor a socket whose client is gone fails a trial")
	c.push(strings.Replace(c.committed, "{port: 80}", "{port: 9000}", 1))
	c.awaitPort(c.nodePort(1, 9000), true)
	dead, err := c.dial("tcp", c.nodePort(1, 9000))
	c.Must(err)
	defer dead.Close()
	c.Must(dead.(*net.TCPConn).SetKeepAlive(false))
	silent := time.After(30 * time.Second) // a socket counts as dead after 20 idle seconds
	c.onOutside(fmt.Sprintf("ip address del %s dev eth0", c.unlistedIPs[0]))
	c.Must(c.Disconnect(c.NodeName(2)))
	c.MustKubectl("wait", "--for=condition=Ready=Unknown", "--timeout=5m", "node/"+c.NodeName(2))
	<-silent
	c.MustKith("policy apply --yes-if-quiet --confirm 1m -f "+fixture.WriteTempFile(c.T, c.withListEntry("10.8.0.0/26")), 0,
		"its client did not answer", "Policies kept on all nodes except those that are down: "+c.NodeName(2))
	c.onOutside(fmt.Sprintf("ip address add %s dev eth0", c.unlistedIPs[0]))
	c.Must(c.Reconnect(c.NodeName(2)))
	c.awaitReasons("web", "Accepted Enforced Confirmed")
	c.requireScan(c.Members[2].Addresses[0], 80, 443)
}
