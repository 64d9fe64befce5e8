//go:build e2e

package faults

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/kithnet/kith/e2e/internal/nsenter"
)

// reuseIPWithoutAPIServer cuts the target node off from the API server. On the next node, a trusted pod then ends, and
// an untrusted pod gets its IP. The target still has the trusted pod's object, but must deny the new pod from its first
// packet. Both pods are additional, so no allowed flow may fail.
func reuseIPWithoutAPIServer(f *runningFault) (func() error, error) {
	previous, ip, err := f.startKnownTrustedPod()
	if err != nil {
		return nil, err
	}
	reconnect, err := shellAction("nft '"+noAPIServerRules+"'", "true", "nft delete table inet no_api")(f)
	if err != nil {
		return nil, err
	}
	untrusted, sockets, err := f.replaceWithUntrustedPod(previous, ip)
	if err != nil {
		return reconnect, err
	}
	stopProbing := f.repeatInBackground(func() error { f.sendDeniedProbes(sockets); return nil })
	// The probes continue until the target has caught up, and gives the new pod its own access.
	f.afterRepair(func() error {
		defer sockets.close()
		public := f.traffic.findUDPFlow(f.target.next.untrustedPod, f.target.trustedPod, publicPort)
		return errors.Join(f.awaitEcho(sockets.netnsPath, public), stopProbing())
	})
	f.afterRepair(f.deletePod(untrusted))
	// As a control, the new pod must reach a pod without policies on the target.
	before := f.nodes[(f.target.index+len(f.nodes)-1)%len(f.nodes)]
	return reconnect, f.awaitEcho(sockets.netnsPath, f.traffic.findUDPFlow(before.hostNetwork, f.target.untrustedPod, publicPort))
}

// rebootWithoutIPReuse is a reboot after which the node's pods must have new IPs. A node that was cut off meanwhile
// would give a pod the access of its IP's previous pod.
func rebootWithoutIPReuse(f *runningFault) (func() error, error) {
	podIPs := func() []netip.Addr {
		return []netip.Addr{f.traffic.address(f.target.trustedPod), f.traffic.address(f.target.untrustedPod)}
	}
	before := podIPs()
	repair, err := reboot(f)
	f.afterRepair(func() error {
		for _, ip := range podIPs() {
			if slices.Contains(before, ip) {
				return fmt.Errorf("got the pod IP %s after the reboot, want none of %s", ip, before)
			}
		}
		return nil
	})
	return repair, err
}

const noAPIServerRules = `table inet no_api {
	chain requests { type filter hook output priority 0; tcp dport 6443 drop; }
	chain responses { type filter hook input priority 0; tcp sport 6443 drop; }
}`

// startKnownTrustedPod starts a pod on the next node. It returns once the target has the pod's IP from the API server,
// and admits the pod to trustedPort.
func (f *runningFault) startKnownTrustedPod() (pod, netip.Addr, error) {
	p, err := f.createPod(f.target.next, roleTrusted)
	if err != nil {
		return p, netip.Addr{}, err
	}
	namespace, ip, err := f.awaitPodNetwork(f.target.next, p)
	if err != nil {
		return p, ip, err
	}
	return p, ip, runUntilError(
		f.kubectlStep("wait", "--for=jsonpath={.status.podIP}", "pod/"+p.name),
		f.awaitDeletions, // no other IP may be freed during the reuse
		func() error {
			return f.awaitEvery(cliInterval, "all nodes are current", func() error { _, err := f.cluster.KithOutput("status"); return err })
		},
		func() error {
			return f.awaitEcho(namespace, f.traffic.findUDPFlow(f.target.next.trustedPod, f.target.trustedPod, trustedPort))
		})
}

// replaceWithUntrustedPod deletes a pod of the next node, and starts an untrusted pod with its IP. The returned sockets
// record probes as if the node's usual untrusted pod had received them.
func (f *runningFault) replaceWithUntrustedPod(previous pod, ip netip.Addr) (pod, *endpointSockets, error) {
	n := f.target.next
	if err := runUntilError(f.deletePod(previous), f.awaitDeletions, func() error { return f.skipToLastFreedIP(n) }); err != nil {
		return pod{}, nil, err
	}
	p, err := f.createPod(n, roleUntrusted)
	if err != nil {
		return p, nil, err
	}
	namespace, got, err := f.awaitPodNetwork(n, p)
	if err != nil {
		return p, nil, err
	}
	if got != ip {
		return p, nil, fmt.Errorf("pod %s: got the IP %s, want %s", p.name, got, ip)
	}
	s := &endpointSockets{netnsPath: namespace, ip: ip}
	return p, s, nsenter.Path(namespace, func() error { return f.traffic.listen(n.untrustedPod, s) })
}

// failingAdds sends CNI ADDs for a sandbox that does not exist. Each allocates an IP, and frees it in its rollback.
const failingAdds = `for i in $(seq %d); do
	echo '{"cniVersion": "1.0.0", "name": "kith", "type": "kith-cni"}' |
		CNI_COMMAND=ADD CNI_CONTAINERID=skip CNI_IFNAME=eth0 CNI_NETNS=/run/netns/missing CNI_PATH=/opt/cni/bin \
		CNI_ARGS="K8S_POD_NAMESPACE=default;K8S_POD_NAME=skip-$$-$i" /opt/cni/bin/kith-cni | grep -q CNI_NETNS
done`

var freeIPsPattern = regexp.MustCompile(`(?m)^kith_pod_addresses_free\{.*\} (\d+)$`)

// skipToLastFreedIP makes a node allocate its most recently freed IP next. IPAM takes that IP last, so every other free
// IP must be used once. A failing ADD does that much faster than a pod.
func (c *testCluster) skipToLastFreedIP(n *node) error {
	samples, err := c.scrapeMetrics(n)
	match := freeIPsPattern.FindStringSubmatch(samples)
	if match == nil {
		return errors.Join(fmt.Errorf("%s reports no number of free IPs", n.name), err)
	}
	free, err := strconv.Atoi(match[1])
	if err != nil {
		return err
	}
	return c.runOnNode(n, fmt.Sprintf(failingAdds, free-1))
}

// sendDeniedProbes probes the denied flows between the target's trusted pod and the next node's untrusted pod, with
// the given sockets in place of the untrusted pod's.
func (f *runningFault) sendDeniedProbes(untrusted *endpointSockets) {
	sockets := map[*endpoint]*endpointSockets{
		f.target.trustedPod:        f.traffic.socketsOf(f.target.trustedPod),
		f.target.next.untrustedPod: untrusted,
	}
	for _, flow := range f.traffic.flows {
		if flow.verdict == denied {
			f.traffic.sendUDP(flow, sockets[flow.from], sockets[flow.to])
		}
	}
}

// awaitEcho sends the probes of an allowed flow from another network namespace, until the flow's server replies.
func (c *testCluster) awaitEcho(namespace string, f *flow) error {
	server := netip.AddrPortFrom(c.traffic.address(f.to), f.port)
	return c.await(fmt.Sprintf("%s replies to an additional pod on port %d", f.to, f.port), func() error {
		return nsenter.Path(namespace, func() error {
			conn, err := net.Dial("udp4", server.String())
			if err != nil {
				return err
			}
			defer conn.Close()
			_ = conn.SetDeadline(time.Now().Add(tcpTimeout))
			_, _ = conn.Write(probe{flow: f, sent: time.Now()}.encode()) // a failed write makes the read fail
			_, err = conn.Read(make([]byte, 256))
			return err
		})
	})
}
