//go:build kernel

package agent

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/agent/installrecord"
	"github.com/kithnet/kith/cni"
	"github.com/kithnet/kith/cni/client"
	"github.com/kithnet/kith/cni/conflist"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/conntrack"
	"github.com/kithnet/kith/policy/conntrack/kernel"
	"github.com/kithnet/kith/policy/enforce"
	"github.com/kithnet/kith/policy/ruleset"
)

func awaitsTunnel(r agentapi.Report) bool {
	return strings.Contains(strings.Join(r.Reasons, "\n"), "waiting for tunnels to n2")
}

// readySignals returns, for each way in which an agent lets pods start, whether it does so.
func (l agentLab) readySignals(cfg config.Config) map[string]bool {
	status := cni.Call{Command: "STATUS", Config: []byte(`{"cniVersion": "1.1.0", "name": "kith", "type": "kith-cni"}`)}
	statusErr := client.Agent{Socket: cfg.Socket()}.Status(l.Context(), status)
	probe, probeErr := http.Get(fmt.Sprintf("http://127.0.0.1:%d/readyz", cfg.Health.Port))
	if probeErr == nil {
		defer probe.Body.Close()
	}
	_, fileErr := os.Stat(filepath.Join(cfg.CNI.ConfDir, conflist.FileName))
	return map[string]bool{
		"CNI STATUS": statusErr == nil, "readiness probe": probeErr == nil && probe.StatusCode == http.StatusOK,
		"CNI configuration": fileErr == nil, "Node condition": l.hasPatchedNodeStatus.Load(),
	}
}

func TestOnlyTheFirstAgentOfANodeJoinsTheMesh(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		const generation = 53
		l.addSilentPeer(generation)
		o := l.options("")
		isLocallyReady := func(r agentapi.Report) bool { return r.Ready || awaitsTunnel(r) }

		stop := l.startAgent(o)
		l.awaitReport(o, "the first agent has started", isLocallyReady)
		first := l.awaitReport(o, "the first agent has keys", func(r agentapi.Report) bool { return r.Keys.Generation > 0 })
		if first.Keys.Generation != generation {
			l.Errorf("new node: got the key generation %d, want the cluster's, %d", first.Keys.Generation, generation)
		}
		time.Sleep(100 * time.Millisecond) // lets the other tasks react to the agent's state
		for signal, isReady := range l.readySignals(o.Config) {
			if isReady {
				l.Fatalf("new node without a tunnel: got a %s that lets pods start, want none", signal)
			}
		}
		stop()

		l.startAgent(o)
		if second := l.awaitReport(o, "the second agent has started", isLocallyReady); !second.Ready {
			l.Fatalf("restarted agent: got the reasons %q, want none", second.Reasons)
		}
		for signal := range l.readySignals(o.Config) {
			kithtest.Eventually(l, "the second agent's "+signal+" lets pods start", func() bool { return l.readySignals(o.Config)[signal] })
		}
	})
}

func TestRulesThatTheAgentSavesGuardPodTrafficAfterAReboot(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		l.addSilentPeer(2)
		ofNodes, ofRange := l.savedBootRules(""), l.savedBootRules("podCIDRs: [10.244.0.0/16]")
		mustDo(l, "uncover /var/lib, which may have the nft program", unix.Unmount("/var/lib", unix.MNT_DETACH))
		for _, tt := range []struct {
			name, rules, to string
			want            error
		}{
			{"pod of a peer", ofNodes, "10.244.2.5:53", unix.EPERM},
			{"pod of a later node", ofRange, "10.244.77.5:53", unix.EPERM},
			{"other host", ofRange, "198.51.100.7:53", nil},
		} {
			kithtest.InNamespace(l, kithtest.NewNamespace(l), func() {
				l.addUnderlay()
				l.runProgram(tt.rules, cmp.Or(os.Getenv("KITH_NFT"), "nft"), "-f", "-")
				conn, err := net.Dial("udp", tt.to)
				mustDo(l, "open a socket", err)
				defer conn.Close()
				if _, err := conn.Write([]byte("cleartext")); !errors.Is(err, tt.want) {
					l.Errorf("datagram to the %s: got the error %v, want %v", tt.name, err, tt.want)
				}
			})
		}
	})
}

// savedBootRules runs an agent with boot protection until it has saved a guard, and returns the file's content.
func (l agentLab) savedBootRules(settings string) string {
	file := filepath.Join(installrecord.Dir, "boot.nft")
	mustDo(l, "remove the earlier rules", os.RemoveAll(file))
	defer l.startAgent(l.options("bootProtection: true\n" + settings))()
	var rules []byte
	kithtest.Eventually(l, "the agent saves a guard", func() bool {
		rules, _ = os.ReadFile(file) // the file is missing at first
		return strings.Contains(string(rules), "table inet")
	})
	return string(rules)
}

// wiredAgent returns an agent with all its components, of whose tasks only the enforcer runs.
func (l agentLab) wiredAgent() *agent {
	a, err := newAgent(l.options(""))
	mustDo(l, "create the agent", err)
	l.Cleanup(a.close)
	l.background(a.policy.enforcer.Run)
	return a
}

// The manual promises that a force-deleted pod has its default grace period, and at most 45 seconds.
func TestAgentBlocksADeletedPodSoonAfterItsGracePeriod(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		l.wiredAgent().withCompiler(func(c *compile.Compiler) {
			deleted := time.Now()
			isConnectedAfter := func(d time.Duration) bool {
				c.SetTime(deleted.Add(d))
				return len(c.Ruleset().Sets[ruleset.SetUnblocked].Elements) > 0
			}
			pod := identity.Pod{Namespace: "shop", Name: "api", UID: "u1"}
			c.SetNetwork(compilerNetwork("n1", nil, nil))
			c.PutNamespace(identity.Namespace{Name: "shop"})
			c.PutPod(pod)
			c.PutAttachment(enforce.ConvertAttachment(testAttachment))
			c.Commit()
			c.DeletePod(pod.Key())
			if !isConnectedAfter(0) || !isConnectedAfter(30*time.Second) {
				l.Error("got a blocked pod within its grace period, want its connections kept")
			}
			if isConnectedAfter(45 * time.Second) {
				l.Error("got a connected pod 45 seconds after its deletion, want a blocked one")
			}
		})
	})
}

// watchedConntrack notifies scanned whenever the table is dumped.
type watchedConntrack struct {
	kernel.Table
	scanned chan struct{}
}

func (w watchedConntrack) Each(visit func(conntrack.Connection, func() conntrack.EntryKey)) error {
	task.Wake(w.scanned)
	return w.Table.Each(visit)
}

func TestAgentScansConnectionsAfterItWritesTheTable(t *testing.T) {
	inAgentLab(t, func(l agentLab) {
		pc, scanned := l.wiredAgent().policy, make(chan struct{}, 1)
		pc.denialWatcher.Conntrack = watchedConntrack{pc.conntrack, scanned}
		l.background(pc.denialWatcher.Run)
		pc.enforcer.Update(putIsolatedPod)
		pc.enforcer.MarkSynced()
		kithtest.Eventually(l, "the agent scans the connections", func() bool { return len(scanned) > 0 })
	})
}
