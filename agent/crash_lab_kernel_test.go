//go:build kernel

package agent

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/client-go/kubernetes/fake"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/server"
	"github.com/kithnet/kith/cni/veth"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/linux/nldump"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack/kernel"
	"github.com/kithnet/kith/policy/conntrack/limiter"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/nft"
)

// The peer has no policy. The policies of the victim and of its successor each allow one UDP port, to and from the
// peer.
const (
	peerPod, victimPod, successorPod       = "peer", "victim", "successor"
	victimPort, changedPort, successorPort = 80, 81, 82
)

func crashKey(pod string) cni.Key { return cni.Key{ContainerID: pod, IfName: "eth0"} }

func crashRequest(pod, netns string) cni.Request {
	return cni.Request{
		Key: crashKey(pod), Netns: netns, Pod: cni.Pod{Namespace: "lab", Name: pod, UID: pod},
		Config: cni.NetConf{Name: "kith", CNIVersion: "1.1.0"},
	}
}

// crashAgent is the part of the agent that serves CNI operations. Only the API server and the other nodes are fakes.
type crashAgent struct {
	t        *testing.T
	enforcer *enforce.Enforcer
	deps     cni.Deps
	stop     func()
}

// startCrashAgent recovers the state of the previous agent, in the calling thread's network namespace.
func startCrashAgent(t *testing.T, stateDir string, killer *agentKiller) crashAgent {
	env := newTestAgent().environment
	env.cfg.StateDir, env.cfg.RunDir = stateDir, stateDir
	pods, err := newPodComponent(env, "/proc/sys")
	mustDo(t, "open the IPAM journal", err)
	pods.prepareWatch(fake.NewClientset())
	mustDo(t, "enable forwarding", pods.links.EnableIPv4Forwarding())
	table, err := nft.Open()
	mustDo(t, "open the table", err)
	pods.enforcer = enforce.New(env.log, killingTable{table, killer}, enforce.Options{})
	pods.restoreAttachments()

	var cluster quietCluster
	sources := enforce.Sources{Policies: cluster, ClusterPolicies: cluster, Namespaces: cluster}
	input := enforce.NewInput(env.log, pods.enforcer, sources, func() int { return 1 })
	ctx, cancel := context.WithCancel(t.Context())
	var tasks sync.WaitGroup
	for _, run := range []func(context.Context) error{pods.enforcer.Run, input.Run} {
		tasks.Go(func() {
			if err := run(ctx); err != nil && ctx.Err() == nil {
				t.Errorf("run the agent: %v", err)
				cancel()
			}
		})
	}
	a := crashAgent{t: t, enforcer: pods.enforcer, deps: cni.Deps{
		IPAM: pods.ipam, Records: pods.ipam, Links: pods.links, Gate: enforce.NewGate(input, cluster),
		Conntrack:  limiter.New(env.log, kernel.New("/proc/sys"), conntrackLimitRules{pods.enforcer}, pods.ipam.List),
		CheckReady: func(context.Context) error { return nil }, MTU: func() int { return 1420 },

		EndsConnectionsFirst: pods.enforcer.HasSynced,
	}}
	a.stop = sync.OnceFunc(func() {
		cancel()
		tasks.Wait()
		pods.close()
		mustDo(t, "close the table", table.Close())
	})
	t.Cleanup(a.stop)
	mustDo(t, "wait until the enforcer has taken the table over", pods.enforcer.Query(ctx, func(*compile.Compiler) {}))
	pods.reconcileAttachments(ctx, a.deps)
	pods.setNetwork(twoPodNetwork())
	return a
}

// twoPodNetwork returns a node that has IPs for two pods.
func twoPodNetwork() compile.Network {
	cidrs := kithtest.Prefixes("10.244.1.0/30", "10.244.2.0/30", "fd00:0:1::/126")
	return compile.Network{Node: "n1", Nodes: []policy.Node{{Name: "n1", PodCIDRs: cidrs}}}
}

// syncWatches delivers the API server's objects, and returns once they are in the kernel.
func (a crashAgent) syncWatches(portOfVictim uint16) {
	app := func(name string) labels.Set { return labels.Set{"app": name} }
	a.enforcer.Update(func(c *compile.Compiler) {
		c.SetNetwork(twoPodNetwork())
		c.PutNamespace(identity.Namespace{Name: "lab"})
		for _, name := range []string{peerPod, victimPod, successorPod} {
			c.PutPod(identity.Pod{Namespace: "lab", Name: name, UID: name, Node: "n1", Labels: app(name)})
		}
		for name, port := range map[string]uint16{victimPod: portOfVictim, successorPod: successorPort} {
			rules := &policy.Rules{{
				Peers: []policy.Peer{{Namespaces: labels.Everything(), Pods: app(peerPod).AsSelector()}},
				Ports: []policy.Port{{Protocol: identity.UDP, First: port, Last: port}},
			}}
			c.PutPolicy(policy.Policy{Namespace: "lab", Name: name, Subject: app(name).AsSelector(), Ingress: rules, Egress: rules})
		}
	})
	a.enforcer.MarkSynced()
	kithtest.Eventually(a.t, "the agent enforces the policies", func() bool { return a.enforcer.Status().Enforcing })
}

// quietCluster fakes watches that are always current, and other nodes that ignore announcements.
type quietCluster struct{}

func (quietCluster) CatchUpIn(context.Context, string) error        { return nil }
func (quietCluster) CatchUpAll(context.Context) error               { return nil }
func (quietCluster) CatchUpNamespace(context.Context, string) error { return nil }
func (quietCluster) CatchUpNamespaces(context.Context) error        { return nil }
func (quietCluster) Announce(identity.PodRef, []netip.Addr) error   { return nil }
func (quietCluster) Withdraw([]netip.Addr) error                    { return nil }

// crashLab is the part of a node that outlives its agents: the kernel, the disk and the pods' sandboxes.
type crashLab struct {
	*testing.T
	node                    netns.NsHandle
	stateDir                string
	peer, victim, successor *crashPod
	arrived                 map[string]bool // the payloads of the allowed datagrams
}

type crashPod struct {
	name, path  string
	ns          netns.NsHandle
	allowedPort uint16
	client      int
	servers     map[uint16]int // nonblocking sockets, by port
}

func newCrashLab(t *testing.T) *crashLab {
	l := &crashLab{T: t, node: kithtest.NewNamespace(t), stateDir: t.TempDir(), arrived: map[string]bool{}}
	l.peer = l.newSandbox(peerPod, 0)
	l.victim = l.newSandbox(victimPod, victimPort)
	l.successor = l.newSandbox(successorPod, successorPort)
	return l
}

func (l *crashLab) newSandbox(name string, allowedPort uint16) *crashPod {
	path := kithtest.Sandbox(l)
	ns, err := netns.GetFromPath(path)
	mustDo(l, "open the sandbox", err)
	l.Cleanup(func() { ns.Close() })
	p := &crashPod{name: name, path: path, ns: ns, allowedPort: allowedPort, servers: map[uint16]int{}}
	open := func() int {
		fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		mustDo(l, "open a socket", err)
		l.Cleanup(func() { unix.Close(fd) })
		return fd
	}
	kithtest.InNamespace(l, ns, func() {
		p.client = open()
		for _, port := range []uint16{victimPort, changedPort, successorPort} {
			p.servers[port] = open()
			mustDo(l, "bind", unix.Bind(p.servers[port], &unix.SockaddrInet6{Port: int(port)}))
		}
	})
	return p
}

// endSandbox has the effect of deleting a pod's network namespace, without waiting for the kernel's teardown.
func (l *crashLab) endSandbox(p *crashPod) {
	mustDo(l, "unmount the sandbox", unix.Unmount(p.path, unix.MNT_DETACH))
	l.onNode(func() {
		mustDo(l, "delete the veth", veth.New("/proc/sys").Delete(l.Context(), crashKey(p.name).HostInterface()))
	})
}

func (l *crashLab) onNode(do func()) { kithtest.InNamespace(l, l.node, do) }

func (l *crashLab) startAgent() (a crashAgent) {
	l.onNode(func() { a = startCrashAgent(l.T, l.stateDir, &agentKiller{}) })
	return a
}

func (l *crashLab) add(a crashAgent, p *crashPod) (err error) {
	ctx, cancel := context.WithTimeout(l.Context(), server.DefaultTimeout)
	defer cancel()
	l.onNode(func() { _, err = cni.Add(ctx, a.deps, crashRequest(p.name, p.path)) })
	return err
}

func (l *crashLab) del(a crashAgent, p *crashPod) {
	l.onNode(func() { mustDo(l, "DEL the "+p.name, cni.Del(l.Context(), a.deps, crashKey(p.name))) })
}

// ipsOf returns the IPs that a pod has in the kernel.
func (l *crashLab) ipsOf(p *crashPod) (ips []netip.Addr) {
	kithtest.InNamespace(l, p.ns, func() {
		all, err := nldump.Addresses(nil, netlink.FAMILY_ALL)
		mustDo(l, "list addresses", err)
		for _, a := range all {
			if a.IP.IsGlobalUnicast() {
				ips = append(ips, netip.MustParseAddr(a.IP.String()))
			}
		}
	})
	return ips
}

// checkPods fails the test if two pods have the same IP, or if a denied datagram arrives.
func (l *crashLab) checkPods(when string) {
	owners := map[netip.Addr]string{}
	for _, p := range []*crashPod{l.peer, l.victim, l.successor} {
		for _, ip := range l.ipsOf(p) {
			if owners[ip] != "" {
				l.Fatalf("%s: the %s and the %s share the IP %s", when, owners[ip], p.name, ip)
			}
			owners[ip] = p.name
		}
	}
	l.exchange(when, l.victim)
	l.exchange(when, l.successor)
}

// awaitAllowedTraffic waits until a pod's allowed port works in both directions and IP families.
func (l *crashLab) awaitAllowedTraffic(p *crashPod) {
	clear(l.arrived)
	kithtest.Eventually(l, "the allowed traffic of the "+p.name+" arrives", func() bool {
		allowed := l.exchange("while the pod runs", p)
		return len(allowed) == 4 && !slices.ContainsFunc(allowed, func(payload string) bool { return !l.arrived[payload] })
	})
}

const deniedPayloadPrefix = "a denied datagram "

// exchange sends datagrams between a pod and the peer on every port, and returns the payloads of the allowed ones. It
// does not wait: each payload states its verdict, so a later call reports a denied datagram that arrives late.
func (l *crashLab) exchange(when string, p *crashPod) (allowed []string) {
	for from, to := range map[*crashPod]*crashPod{p: l.peer, l.peer: p} {
		for _, ip := range l.ipsOf(to) {
			for port := range to.servers {
				payload := fmt.Sprintf("from the %s to the %s at %s %s", from.name, to.name, netip.AddrPortFrom(ip, port), when)
				if port == p.allowedPort {
					allowed = append(allowed, payload)
				} else {
					payload = deniedPayloadPrefix + payload
				}
				// A pod without an interface cannot send.
				_ = unix.Sendto(from.client, []byte(payload), 0, &unix.SockaddrInet6{Addr: ip.As16(), Port: int(port)})
			}
		}
		l.receive(to)
	}
	return allowed
}

func (l *crashLab) receive(p *crashPod) {
	buffer := make([]byte, 256)
	for _, fd := range p.servers {
		for n, err := unix.Read(fd, buffer); err == nil; n, err = unix.Read(fd, buffer) {
			payload := string(buffer[:n])
			if strings.HasPrefix(payload, deniedPayloadPrefix) {
				l.Fatalf("got %s", payload)
			}
			l.arrived[payload] = true
		}
	}
}

// checkNoConnections fails the test if a new pod's IPs have conntrack entries.
func (l *crashLab) checkNoConnections(p *crashPod) {
	ips := l.ipsOf(p)
	l.onNode(func() {
		flows, err := netlink.ConntrackTableList(netlink.ConntrackTable, unix.AF_UNSPEC)
		mustDo(l, "list connections", err)
		for _, f := range flows {
			for _, end := range []net.IP{f.Forward.SrcIP, f.Forward.DstIP} {
				if slices.Contains(ips, netip.MustParseAddr(end.String())) {
					l.Errorf("the %s inherited the connection %s", p.name, f)
				}
			}
		}
	})
}
