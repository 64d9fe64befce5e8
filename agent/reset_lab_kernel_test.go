//go:build kernel

package agent

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/veth"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/peermessage"
	"github.com/kithnet/kith/internal/supernet"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack/kernel"
	"github.com/kithnet/kith/policy/enforce"
	resetcontroller "github.com/kithnet/kith/policy/reset/controller"
	resetkernel "github.com/kithnet/kith/policy/reset/kernel"
)

// resetLab is a tunnelLab whose nodes run an enforcer and the controllers of resets. Notices do not use the tunnel.
type resetLab struct {
	nodeLab
	near, far *resetNode
}

type resetNode struct {
	*tunnelNode
	enforcer *enforce.Enforcer
	sender   *resetcontroller.Sender
	watcher  *resetcontroller.Watcher
	isOff    atomic.Bool // the node ignores denials and notices
}

func newResetLab(t testing.TB) resetLab {
	tunnel := newTunnelLab(t, wireGuardMode(t))
	l := resetLab{nodeLab{tunnel, tunnel.nodes[0], tunnel.nodes[1]}, &resetNode{tunnelNode: tunnel.nodes[0]}, &resetNode{tunnelNode: tunnel.nodes[1]}}
	l.start(l.near, l.far)
	l.start(l.far, l.near)
	return l
}

func (l resetLab) start(n, other *resetNode) {
	log, table := slog.New(slog.NewTextHandler(l.Output(), &slog.HandlerOptions{Level: slog.LevelWarn})), kernel.New("/proc/sys")
	mustDo(l, "set lo up", n.do(func() error { return netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Index: 1}}) }))
	n.enforcer = enforce.New(log, n.table, enforce.Options{OnRevocations: func(r compile.Revocations) {
		if !n.isOff.Load() {
			n.watcher.Committed(r)
		}
	}})
	n.sender = resetcontroller.NewSender(resetcontroller.SenderOptions{
		Log: log, Conntrack: table, Attachments: func() []cni.Attachment { return []cni.Attachment{n.attachment} },
		OpenProber: func() (resetcontroller.Prober, error) { return resetkernel.Open(n.apiNode.PodCIDRs, nil) },
		NextNode: func(_, destination netip.Addr) string {
			return map[bool]string{true: other.apiNode.Name}[supernet.AnyContains(other.apiNode.PodCIDRs, destination)]
		},
		SendToNode: func(_ string, message []byte) {
			if kind, body := peermessage.Decode(message); !other.isOff.Load() {
				other.sender.Receive(resetcontroller.Peer{Name: n.apiNode.Name, PodCIDRs: n.apiNode.PodCIDRs}, kind, body)
			}
		},
	})
	n.watcher = resetcontroller.NewWatcher(resetcontroller.WatcherOptions{
		Log: log, Delay: time.Second, Conntrack: table, IsProxied: isProxied, Reset: n.sender.Reset, PodsConfirmed: time.Now,
		Rules: resetcontroller.Rules{
			Enforcer: n.enforcer, HasPendingLabels: func(identity.PodKey) bool { return false }, OwnIPs: table.LocalIPs,
			WithheldIPs: func() []netip.Addr { return nil }, WithTable: withKernelTable, DomainElements: n.table.SetWriter().RemainingTimeouts,
		},
		CatchUp: func(context.Context, []identity.PodKey) error { return nil },
	})
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	l.Cleanup(func() { cancel(); running.Wait() })
	for _, run := range []func(context.Context) error{n.enforcer.Run, n.sender.Run, n.watcher.Run} {
		running.Go(func() {
			kithtest.InNamespace(l.TB, netns.NsHandle(n.fd), func() {
				if err := run(ctx); err != nil {
					l.Error(err)
				}
			})
		})
	}
	n.enforcer.MarkSynced()
	l.change(n, func(c *compile.Compiler) {
		c.SetNetwork(compilerNetwork(n.apiNode.Name, []overlay.Node{n.apiNode, other.apiNode}, nil))
		c.PutNamespace(identity.Namespace{Name: tunnelPodNamespace})
		c.PutAttachment(enforce.ConvertAttachment(n.attachment))
		for _, of := range l.nodes {
			c.PutPod(tunnelPod(of.apiNode.Name, "tunnel", of.attachment.Addresses...))
		}
	})
}

func (l resetLab) change(n *resetNode, change func(*compile.Compiler)) {
	mustDo(l, "write the rules", n.enforcer.Await(l.Context(), change, func(*compile.Compiler) bool { return true }))
}

// policyForPort returns a policy that isolates all pods, except for their connections with each other on one port.
func policyForPort(name string, port uint16) policy.Policy {
	rules := &policy.Rules{{
		Peers: []policy.Peer{{OwnNamespace: true, Pods: labels.Everything()}},
		Ports: []policy.Port{{Protocol: identity.TCP, First: port, Last: port}},
	}}
	return policy.Policy{Namespace: tunnelPodNamespace, Name: name, Subject: labels.Everything(), Ingress: rules, Egress: rules}
}

func (l resetLab) allowOnly(n *resetNode, port uint16) {
	l.change(n, func(c *compile.Compiler) { c.PutPolicy(policyForPort("only", port)) })
}

// detach does the steps of CNI DEL on the near node. The pod's sockets stay open, so they send nothing.
func (l resetLab) detach(pod cni.Attachment) {
	n, table := l.near, kernel.New("/proc/sys")
	n.watcher.Deleting(pod.Addresses)
	l.change(n, func(c *compile.Compiler) { c.DeleteAttachment(pod.HostInterface) })
	deleteVeth := func() error { return veth.New("/proc/sys").Delete(l.Context(), pod.HostInterface) }
	mustDo(l, "delete the pod", n.do(func() error {
		if n.isOff.Load() {
			return errors.Join(deleteVeth(), table.DeleteByIP(pod.Addresses))
		}
		return errors.Join(resettingTable{table, n.sender}.DeleteByIP(pod.Addresses), deleteVeth())
	}))
}

// connectTo returns both ends of a new connection. They send no keepalives.
func (l resetLab) connectTo(from *testNetns, listener *net.TCPListener) (client, server *net.TCPConn) {
	client = l.dial(from, "tcp", 0, listener.Addr().(*net.TCPAddr).AddrPort()).(*net.TCPConn)
	server, err := listener.AcceptTCP()
	mustDo(l, "accept", err)
	l.Cleanup(func() { server.Close() })
	mustDo(l, "turn keepalives off", errors.Join(client.SetKeepAlive(false), server.SetKeepAlive(false)))
	return client, server
}

func (l resetLab) connect(from, to *testNetns, at netip.Addr, port uint16) (client, server *net.TCPConn) {
	return l.connectTo(from, l.listenTCP(to, netip.AddrPortFrom(at, port)))
}

func (l resetLab) requireReset(ends ...*net.TCPConn) {
	l.Helper()
	deadline := time.Now().Add(tunnelTimeout)
	for _, end := range ends {
		mustDo(l, "set a deadline", end.SetReadDeadline(deadline))
		if _, err := end.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) && !errors.Is(err, unix.ECONNABORTED) {
			l.Fatalf("got %v, want a reset", err)
		}
	}
}

func (l resetLab) requireWorking(from, to *net.TCPConn) {
	l.Helper()
	_, err := from.Write([]byte{1})
	mustDo(l, "write", errors.Join(err, to.SetReadDeadline(time.Now().Add(tunnelTimeout))))
	_, err = to.Read(make([]byte, 1))
	mustDo(l, "read", err)
}
