//go:build e2e

package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

// dnsFloodManifests returns the manifests of two pods on the given node, and of a policy that lets both pods reach only
// cluster DNS, the pod "foe" and some domain names.
func dnsFloodManifests(node string) string {
	const rules = `egress:
  - {action: Accept, to: [{pods: {namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}}]}
  - {action: Accept, to: [{pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: foe}}}}]}
  - {action: Accept, to: [{domainNames: [named.attacks.svc.cluster.local, "*.example.com"]}]}
  - {action: Deny, to: [{networks: [0.0.0.0/0, "::/0"]}]}`
	return agnhostPod(attacksNamespace, "flooded", node) + agnhostPod(attacksNamespace, "asking", node) + `
---
apiVersion: v1
kind: Service
metadata: {name: named, namespace: attacks}
spec: {clusterIP: None, selector: {app: friend}, ports: [{port: 8080}]}
---
apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: attacks-names}
spec:
  tier: Admin
  priority: 10
  subject: {pods: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: attacks}}, podSelector: {matchExpressions: [{key: app, operator: In, values: [flooded, asking]}]}}}
  ` + rules
}

// floodDNSResponses makes the pod "foe" send the pod "flooded" a DNS response with 3,500 IPs, 100 times per second.
// Meanwhile the pod "asking", on the same node and under the same policy, must get a response from cluster DNS to every
// query, and reach a resolved IP immediately. The flooded pod must also be able to download over TCP from port 53 of
// "foe".
func (a *attackFixture) floodDNSResponses(ctx context.Context) {
	a.Cleanup(func() {
		for _, args := range [][]string{{"delete", "clusternetworkpolicy", "attacks-names", "--ignore-not-found"},
			{"-n", attacksNamespace, "delete", "pod/flooded", "pod/asking", "service/named", "--ignore-not-found"}} {
			if _, err := sharedCluster.Kubectl(context.Background(), args...); err != nil {
				a.Error(err)
			}
		}
	})
	applyYAML(ctx, a.T, dnsFloodManifests(a.pods["server"].node))
	a.pods = map[string]podLocation{"foe": a.pods["foe"], "friend": a.pods["friend"], "server": a.pods["server"]}
	for _, name := range []string{"flooded", "asking"} {
		a.kubectl(ctx, "wait", "--for=condition=Ready", "pod/"+name, "--timeout="+hangTimeout.String())
		a.pods[name] = podLocation{a.pods["server"].node, netip.MustParseAddr(a.kubectl(ctx, "get", "pod", name, "-o", "jsonpath={.status.podIP}"))}
	}
	a.kubectl(ctx, "wait", "--for=condition=Enforced", "clusternetworkpolicy/attacks-names", "--timeout="+hangTimeout.String())
	dns := netip.MustParseAddr(kubectl(ctx, a.T, "-n", "kube-system", "get", "service", "kube-dns", "-o", "jsonpath={.spec.clusterIP}"))
	defer a.startResponseFlood()()
	querier := a.listenUDP("asking", 20053)
	unanswered := 0
	for i := range 40 {
		if _, err := a.resolveOnce(querier, dns, fmt.Sprintf("10-1-2-%d.attacks.pod.cluster.local.", i)); err != nil {
			unanswered++
			a.Logf("name %d: %v", i, err)
		}
	}
	if unanswered > 0 {
		a.Errorf("%d of 40 queries got no response while another pod was flooded", unanswered)
	}
	a.checkResolvedIPReachable(querier, dns)
	a.checkDownloadFromPort53()
}

// startResponseFlood starts the flood of DNS responses from the pod "foe", and waits until it arrives. The returned
// function stops it.
func (a *attackFixture) startResponseFlood() func() {
	a.Helper()
	foe, flooded := a.listenUDP("foe", 53), a.listenUDP("flooded", 20053)
	const size = 1 << 16
	question := packDNSQuery(a.T, "flood.example.com.")
	if _, err := flooded.WriteTo(question, udpAddr(a.pods["foe"].address, 53)); err != nil {
		a.Fatal(err)
	}
	must := func(err error) {
		a.Helper()
		if err != nil {
			a.Fatal(err)
		}
	}
	must(foe.SetReadDeadline(time.Now().Add(hangTimeout)))
	n, from, err := foe.ReadFrom(make([]byte, size))
	must(err)
	var m dnsmessage.Message
	must(m.Unpack(question[:n]))
	m.Response = true
	for i := range 3500 {
		m.Answers = append(m.Answers, dnsmessage.Resource{
			Header: dnsmessage.ResourceHeader{Name: m.Questions[0].Name, Class: dnsmessage.ClassINET, TTL: 30},
			Body:   &dnsmessage.AResource{A: [4]byte{203, 0, byte(i >> 8), byte(i)}},
		})
	}
	answer, err := m.Pack()
	must(err)
	end := make(chan struct{})
	var done sync.WaitGroup
	done.Go(func() {
		for tick := time.NewTicker(10 * time.Millisecond); ; {
			select {
			case <-end:
				return
			case <-tick.C:
				_, _ = foe.WriteTo(answer, from)
			}
		}
	})
	for range 20 {
		must(flooded.SetReadDeadline(time.Now().Add(hangTimeout)))
		_, _, err := flooded.ReadFrom(make([]byte, size))
		must(err)
	}
	return func() { close(end); done.Wait() }
}

func packDNSQuery(t *testing.T, name string) []byte {
	t.Helper()
	m := dnsmessage.Message{Header: dnsmessage.Header{RecursionDesired: true}, Questions: []dnsmessage.Question{{
		Name: dnsmessage.MustNewName(name), Type: dnsmessage.TypeA, Class: dnsmessage.ClassINET,
	}}}
	b, err := m.Pack()
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// resolveOnce sends one DNS query for an A record, without retrying, and returns the first IP in the response.
func (a *attackFixture) resolveOnce(socket net.PacketConn, server netip.Addr, name string) (netip.Addr, error) {
	a.Helper()
	if _, err := socket.WriteTo(packDNSQuery(a.T, name), udpAddr(server, 53)); err != nil {
		return netip.Addr{}, err
	}
	b := make([]byte, 1<<16)
	for end := time.Now().Add(20 * time.Second); ; {
		if err := socket.SetReadDeadline(end); err != nil {
			return netip.Addr{}, err
		}
		n, _, err := socket.ReadFrom(b)
		if err != nil {
			return netip.Addr{}, err
		}
		var m dnsmessage.Message
		if m.Unpack(b[:n]) != nil || len(m.Questions) != 1 || m.Questions[0].Name.String() != name {
			continue // a late response to an earlier query
		}
		for _, r := range m.Answers {
			if body, ok := r.Body.(*dnsmessage.AResource); ok {
				return netip.AddrFrom4(body.A), nil
			}
		}
		return netip.Addr{}, fmt.Errorf("answered %s, without an address", m.RCode)
	}
}

// checkResolvedIPReachable resolves the allowed Service, retrying until DNS knows it, and then connects to its IP
// immediately.
func (a *attackFixture) checkResolvedIPReachable(querier net.PacketConn, dns netip.Addr) {
	a.Helper()
	var to netip.Addr
	err := errors.New("not asked")
	for end := time.Now().Add(hangTimeout); err != nil && time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		to, err = a.resolveOnce(querier, dns, "named.attacks.svc.cluster.local.")
	}
	if err != nil {
		a.Errorf("cannot resolve the allowed Service: %v", err)
		return
	}
	a.inPodNetns("asking", func() error {
		c, err := net.DialTimeout("tcp4", netip.AddrPortFrom(to, 8080).String(), 20*time.Second)
		if err != nil {
			a.Errorf("the pod cannot connect to the IP that it resolved: %v", err)
			return nil
		}
		return c.Close()
	})
}

// checkDownloadFromPort53 checks that the flooded pod receives a TCP stream from port 53 of the pod "foe".
func (a *attackFixture) checkDownloadFromPort53() {
	a.Helper()
	const size = 8 << 20
	var server net.Listener
	a.inPodNetns("foe", func() (err error) {
		server, err = net.Listen("tcp4", netip.AddrPortFrom(a.pods["foe"].address, 53).String())
		return err
	})
	defer server.Close()
	go func() {
		if c, err := server.Accept(); err == nil {
			_, _ = c.Write(make([]byte, size))
			c.Close()
		}
	}()
	var c net.Conn
	a.inPodNetns("flooded", func() (err error) {
		c, err = net.DialTimeout("tcp4", server.Addr().String(), hangTimeout)
		return err
	})
	defer c.Close()
	if err := c.SetReadDeadline(time.Now().Add(hangTimeout)); err != nil {
		a.Fatal(err)
	}
	if n, err := io.Copy(io.Discard, c); n != size || err != nil {
		a.Errorf("got %d bytes from port 53, want %d: %v", n, size, err)
	}
}
