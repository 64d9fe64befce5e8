//go:build e2e

package whyservices

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

// applyUntilEnd applies a manifest, and deletes its objects when the test ends.
func applyUntilEnd(c *fixture.Cluster, manifest string) {
	c.MustApply(manifest)
	file := fixture.WriteTempFile(c.T, manifest)
	c.T.Cleanup(func() {
		_, err := c.Kubectl(context.Background(), "delete", "-f", file, "--wait=false")
		c.Must(err)
	})
}

// startServer starts a web server with the label app=NAME, and returns its IPs.
func startServer(c *fixture.Cluster, name string, node int) []netip.Addr {
	applyUntilEnd(c, fixture.WebServerPod(name, c.NodeName(node)))
	c.MustKubectl("label", "pod", name, "app="+name)
	c.KubectlWithTimeout("wait", "--for=condition=Ready", "pod/"+name)
	return parseIPs(strings.Fields(c.MustKubectl("get", "pod", name, "-o", "jsonpath={.status.podIPs[*].ip}")))
}

// connectFrom connects to port 8080 from a source IP, which may be unset.
func connectFrom(netns string, from, to netip.Addr) error {
	return nsenter.Path(netns, func() error {
		dialer := net.Dialer{Timeout: time.Second, LocalAddr: &net.TCPAddr{IP: from.AsSlice()}}
		conn, err := dialer.Dial("tcp", netip.AddrPortFrom(to, 8080).String())
		if err != nil {
			return err
		}
		return conn.Close()
	})
}

func awaitFailure(c *fixture.Cluster, condition string, attempt func() error) {
	c.Await(condition, func() error {
		if attempt() == nil {
			return errors.New("it still works")
		}
		return nil
	})
}

// checkWhy requires an exit code and texts from kith why, and no alarm about the kernel.
func checkWhy(c *fixture.Cluster, args string, wantCode int, texts ...string) {
	c.T.Helper()
	out, err := c.CheckKith("why "+args, wantCode, texts...)
	if err != nil {
		c.T.Error(err)
	} else if strings.Contains(out, "!!!") {
		c.T.Errorf("kith why %s: got an alarm about the kernel:\n%s", args, out)
	}
}

func TestWhyTracesFromFloatingIP(t *testing.T) {
	c := clusterFor(t)
	servers := startServer(c, "behind-tunnel", 1)
	for i, floating := range c.SpareAddresses(20) {
		address, options := fmt.Sprintf("%s/%d dev eth0", floating, floating.BitLen()), ""
		if floating.Is6() {
			options = " nodad preferred_lft 0"
		}
		c.WithNodeChange(0, "ip address add "+address+options, "ip address delete "+address)
		c.AwaitKubectlOutput("get node "+c.NodeName(0)+" -o jsonpath={.metadata.annotations}", floating.String())
		c.Await("the floating IP connects", func() error { return connectFrom(fixture.NodeNetns(c.NodeName(0)), floating, servers[i]) })
		checkWhy(c, floating.String()+" behind-tunnel:8080", 0)
	}
}

// TestWhyTracesToNodeLocalCache sets a node up as NodeLocal DNSCache does: the IP of kube-dns is on an interface that
// is down, and is exempt from conntrack.
func TestWhyTracesToNodeLocalCache(t *testing.T) {
	c := clusterFor(t)
	node := c.NodeName(1)
	startServer(c, "cached", 1)
	ip := c.MustKubectl("-n", "kube-system", "get", "service", "kube-dns", "-o", "jsonpath={.spec.clusterIP}")
	cache, question := ip+":53", "cached "+ip+":53/UDP"
	c.WithNodeChange(1, "ip link add cache type bridge && ip address add "+ip+"/32 dev cache", "ip link delete cache")
	checkWhy(c, question, 0, "kube-system/kube-dns port 53/UDP") // kube-proxy still translates the IP

	c.WithNodeChange(1, fmt.Sprintf(`nft 'table ip cache {
		chain queries { type filter hook prerouting priority raw; ip daddr %s udp dport 53 notrack; }
		chain responses { type filter hook output priority raw; ip saddr %[1]s udp sport 53 notrack; }; }'`, ip), "nft delete table ip cache")
	serveEcho(c, fixture.NodeNetns(node), cache)
	client := c.RunningPodNetns(node, "cached")
	query := func() error { return exchangeDatagram(client, cache) }
	c.Await("the cache responds", query)

	applyUntilEnd(c, `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: cached}, spec: {
  podSelector: {matchLabels: {app: cached}}, policyTypes: [Egress]}}`)
	awaitFailure(c, "the default deny closes the cache", query)
	checkWhy(c, question, 1, "✗ egress")

	applyUntilEnd(c, `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: cached-dns}, spec: {
  podSelector: {matchLabels: {app: cached}}, policyTypes: [Egress], egress: [
  {to: [{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}], ports: [{protocol: UDP, port: 53}]}]}}`)
	c.Await("the rule for the DNS pods allows the cache", query)
	checkWhy(c, question, 0, "node "+node+" ("+ip+") listens on 53/UDP")

	applyUntilEnd(c, `{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: cached}, spec: {
  tier: Admin, priority: 10, subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: cached}}}}, egress: [
  {action: Deny, to: [{pods: {namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}}]}]}}`)
	awaitFailure(c, "the Admin policy denies the cache", query)
	checkWhy(c, question, 1, "✗ egress", "rule 0")
	if records := c.AwaitKith("flows --to "+ip+" -o json", 0, `"denied"`); strings.Contains(records, `"stray"`) {
		t.Errorf("got a stray record, want an ordinary denial:\n%s", records)
	}
}

func serveEcho(c *fixture.Cluster, netns, address string) {
	var server net.PacketConn
	c.Must(nsenter.Path(netns, func() (err error) {
		server, err = net.ListenPacket("udp", address)
		return err
	}))
	c.T.Cleanup(func() { server.Close() })
	go func() {
		for buffer := make([]byte, 512); ; {
			n, from, err := server.ReadFrom(buffer)
			if err != nil {
				return
			}
			_, _ = server.WriteTo(buffer[:n], from) // the client notices a failure
		}
	}()
}

func exchangeDatagram(netns, address string) error {
	return nsenter.Path(netns, func() error {
		conn, err := net.Dial("udp", address)
		if err != nil {
			return err
		}
		defer conn.Close()
		_, writeErr := conn.Write([]byte("query"))
		deadlineErr := conn.SetReadDeadline(time.Now().Add(time.Second))
		_, err = conn.Read(make([]byte, 512))
		return errors.Join(writeErr, deadlineErr, err)
	})
}

// TestWhyTracesThroughExcludedAndNotReadyNodes routes a load balancer IP to such a node, as MetalLB and kube-vip may.
// That node replaces the client's IP, which is the only one that the backend admits.
func TestWhyTracesThroughExcludedAndNotReadyNodes(t *testing.T) {
	c := clusterFor(t)
	startServer(c, "balanced", 0)
	client, vip, node := c.OutsideAddresses()[0], c.SpareAddresses(21)[0], c.NodeName(1)
	applyUntilEnd(c, fmt.Sprintf(`---
{apiVersion: v1, kind: Service, metadata: {name: balanced}, spec: {type: LoadBalancer, selector: {app: balanced}, ports: [{port: 8080}]}}
---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: balanced}, spec: {
  podSelector: {matchLabels: {app: balanced}}, ingress: [{from: [{ipBlock: {cidr: %s/32}}]}]}}`, client))
	c.MustKubectl("patch", "service", "balanced", "--subresource=status", "-p", fmt.Sprintf(`{"status": {"loadBalancer": {"ingress": [{"ip": %q}]}}}`, vip))
	attempt := func() error { return connectFrom(c.OutsideNetns(), client, vip) }
	c.Step("through the backend's node", func(c *fixture.Cluster) {
		(&Scenario{c: c}).routeFromOutside([]netip.Addr{vip}, 0)
		c.Await("the client connects", attempt)
	})
	(&Scenario{c: c}).routeFromOutside([]netip.Addr{vip}, 1)
	question := fmt.Sprintf("%s %s:8080", client, vip)
	want := fmt.Sprintf("it passes through %s, and stops through %s", c.NodeName(0), node)
	awaitFailure(c, "the policy denies the other node's IP", attempt)

	const excluded = "node.kubernetes.io/exclude-from-external-load-balancers"
	c.MustKubectl("label", "node", node, excluded+"=")
	checkWhy(c, question, 2, want)
	c.MustKubectl("label", "node", node, excluded+"-")

	// The kubelet restores the condition with its next status update. kith why reads the Nodes first.
	setReady := func(status string) {
		c.MustKubectl("patch", "node", node, "--subresource=status", "-p", fmt.Sprintf(`{"status": {"conditions": [{"type": "Ready", "status": %q}]}}`, status))
	}
	setReady("False")
	checkWhy(c, question, 2, want)
	setReady("True")
}
