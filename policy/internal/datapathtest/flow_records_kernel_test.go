//go:build kernel

package datapathtest

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	flows "github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/capture"
	"github.com/kithnet/kith/policy/flow/observe"
	"github.com/kithnet/kith/policy/nft"
	"github.com/kithnet/kith/policy/ruleset"
)

// TestDeniedPacketsAreRecorded checks that a packet dropped by a NetworkPolicy or a ClusterNetworkPolicy produces a
// flow record that names the policy. A connection that is first allowed and later denied must get a record for each
// verdict. A FIN to a finished pod must get none.
func TestDeniedPacketsAreRecorded(t *testing.T) {
	forEachIPFamily(t, func(t *testing.T, family int) {
		l := newLab(t)
		l.startEchoServers()
		kithtest.InNamespace(t, l.router.ns, func() { must(t, "report", nft.CheckLogging()) })
		var known atomic.Pointer[policy.Cluster]
		var finishedPod string
		enforce := func(policies ...policy.Policy) {
			c := l.cluster()
			c.Pods = slices.DeleteFunc(c.Pods, func(p identity.Pod) bool { return p.Name == finishedPod })
			c.Policies = policies
			known.Store(&c)
			l.enforce(c, l.attachments())
		}
		o := observe.New(observe.Options{
			Log: slog.New(slog.DiscardHandler), Node: "own", Memory: 16 << 20, CheckLogging: func() error { return nil },
			ReadDenied: func(ctx context.Context, take func([]flows.KernelEvent, uint64)) (err error) {
				kithtest.InNamespace(t, l.router.ns, func() { err = capture.ReadDenied(ctx, ruleset.LogGroup, take) })
				return err
			},
			WatchConnections: func(ctx context.Context, take func([]flows.ConntrackEvent, uint64)) (err error) {
				kithtest.InNamespace(t, l.router.ns, func() { err = new(capture.ConnectionReader).Watch(ctx, take) })
				return err
			},
			WithCompiler: func(_ context.Context, question func(*compile.Compiler)) error {
				c := known.Load()
				question(compiletest.CompilerOf(compiletest.Input{Pods: c.Pods, Namespaces: c.Namespaces, Policies: c.Policies, Network: l.network()}))
				return nil
			},
		})
		o.SetNetwork(l.network())
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() { ended <- o.Run(ctx) }()
		defer func() {
			cancel()
			must(t, "observe", <-ended)
		}()
		recorded := func(text string) (all []string) {
			t.Helper()
			text = strings.Replace(text, "TCP", recordedTCP(family), 1)
			l.waitUntil("a flow record contains "+text, func() bool {
				all = nil
				must(t, "read", o.Read(ctx, flows.Query{}, func(some []flows.Record) error {
					for _, r := range some {
						all = append(all, r.String())
					}
					return nil
				}))
				return strings.Contains(strings.Join(all, "\n")+"\n", text)
			})
			return all
		}
		time.Sleep(200 * time.Millisecond) // wait for the observer to subscribe
		enforce()
		open := l.openTCP(l.newFlow(l.pods[3].endpoint, l.pods[1].endpoint, family, identity.TCP, 4321))
		over := isolatingPolicy("pod2", policy.Ingress, policy.Rule{Action: policy.Deny, AllPeers: true, AllPorts: true})
		over.Tier = policy.Admin
		over.Name = "closed"
		over.Namespace = ""
		over.Namespaces = labels.Everything()
		recorded("odd/pod3 → odd/pod1:4321 TCP  allowed at egress\n")
		recorded("odd/pod3 → odd/pod1:4321 TCP  allowed at ingress\n")
		job := l.openTCP(l.newFlow(l.remotePods[0], l.pods[1].endpoint, family, identity.TCP, 4322))
		// With SO_LINGER, Close waits for the server's delayed ACK. A kernel without CONFIG_NETFILTER_NETLINK_GLUE_CT
		// gives no sign that this ACK follows a FIN, so it would be recorded if the new policy denied it.
		must(t, "set SO_LINGER", job.client.(*net.TCPConn).SetLinger(int(longTimeout.Seconds())))
		must(t, "close the job's end", job.client.Close())
		finishedPod = l.remotePods[0].name
		enforce(isolatingPolicy("pod0", policy.Ingress), isolatingPolicy("pod1", policy.Ingress), over)
		must(t, "close the server's end", job.server.Close())
		for _, to := range []int{0, 2} {
			if l.connects(l.newFlow(l.pods[3].endpoint, l.pods[to].endpoint, family, identity.TCP, 80), shouldPass(false).timeout()) {
				t.Errorf("pod%d is reachable, want it isolated", to)
			}
		}
		recorded("odd/pod3 → even/pod0:80 TCP  denied at ingress: no rule of even/pod0-ingress allows it")
		recorded("odd/pod3 → even/pod2:80 TCP  denied at ingress by closed")
		l.checkDelivery(open, "after the policy", false)
		for _, line := range recorded("odd/pod3 → odd/pod1:4321 TCP  denied at ingress: no rule of odd/pod1-ingress allows it") {
			if strings.Contains(line, ":4322 ") && strings.Contains(line, "denied at") {
				t.Errorf("got %q, want no denial for a FIN to a finished pod", line)
			}
		}
	})
}

// recordedTCP returns the protocol in the text of a TCP flow record.
func recordedTCP(family int) string { return []string{"TCP", "TCP/IPv6"}[family] }
