//go:build kernel

package agent

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/containernetworking/plugins/pkg/ns"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/watch"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kithtest"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/flow/stream"
)

// flowSender is a UDP socket in a pod. Each new destination is a distinct flow.
type flowSender struct{ *net.UDPConn }

func (l *runtimeLab) newFlowSender(sandbox string) (s flowSender) {
	mustDo(l, "open a socket in the pod", ns.WithNetNSPath(sandbox, func(ns.NetNS) (err error) {
		s.UDPConn, err = net.ListenUDP("udp4", nil)
		return err
	}))
	l.Cleanup(func() { s.Close() })
	return s
}

func (s flowSender) send(to netip.Addr, port int) {
	_, _ = s.WriteToUDPAddrPort([]byte("x"), netip.AddrPortFrom(to, uint16(port))) // nothing listens
}

// egressPolicy returns a policy that allows all pods of shop one range of UDP ports.
func egressPolicy(name string, first, last int64) *unstructured.Unstructured {
	ports := []any{map[string]any{"protocol": "UDP", "port": first, "endPort": last}}
	return &unstructured.Unstructured{Object: map[string]any{
		"metadata": map[string]any{"namespace": "shop", "name": name},
		"spec":     map[string]any{"podSelector": map[string]any{}, "policyTypes": []any{"Egress"}, "egress": []any{map[string]any{"ports": ports}}},
	}}
}

// readFlows returns the records of a query that does not follow.
func (l *runtimeLab) readFlows(q flow.Query) (all []flow.Record) {
	l.Helper()
	mustDo(l, "read flows", stream.Read(l.Context(), l.agent.Config.Socket(), q, func(r flow.Record) error {
		all = append(all, r)
		return nil
	}))
	return all
}

// Each flow follows another within a second, so its event waits in the socket when the change arrives.
func TestDelayedFlowKeepsThePodAndPolicyOfItsTime(t *testing.T) {
	inRuntimeLab(t, func(l *runtimeLab) {
		server := netip.MustParseAddr("198.51.100.1")
		l.api.write(watch.Added, "networkpolicies", egressPolicy("old", 1000, 2000))
		sandbox := l.newSandbox("client")
		l.add(sandbox)
		client := l.newFlowSender(sandbox.NetNS)
		recordsOf := func(port uint16) []flow.Record { return l.readFlows(flow.Query{Filter: flow.Filter{Port: port}}) }
		client.send(server, 1000)
		kithtest.Eventually(l, "the first flow is recorded", func() bool { return len(recordsOf(1000)) > 0 })

		client.send(server, 1001)
		l.api.write(watch.Added, "networkpolicies", egressPolicy("new", 1000, 2000))
		l.api.write(watch.Deleted, "networkpolicies", egressPolicy("old", 1000, 2000))
		l.add(l.newSandbox("other")) // returns once the policies are applied
		client.send(server, 1002)
		l.del(sandbox)
		for port, policy := range map[uint16]string{1001: "shop/old", 1002: "shop/new"} {
			kithtest.Eventually(l, "the flow is recorded", func() bool { return len(recordsOf(port)) > 0 })
			if r := recordsOf(port)[0]; r.Source.QualifiedPodName() != "shop/client" || r.Decision == nil || r.Policy != policy {
				l.Errorf("got the record %q, want one of shop/client that %s allowed", r, policy)
			}
		}
	})
}

// peakMemoryMiB returns the largest resident set that a process has had.
func peakMemoryMiB(t *testing.T, pid int) int {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	mustDo(t, "read the process's status", err)
	kiB, err := strconv.Atoi(string(regexp.MustCompile(`VmHWM:\s*(\d+) kB`).FindSubmatch(status)[1]))
	mustDo(t, "parse the process's status", err)
	return kiB >> 10
}

// startAgentProcess replaces the lab's agent with the real program, whose memory can be measured.
func (l *runtimeLab) startAgentProcess() (pid int) {
	l.stopAgent()
	program := filepath.Join(l.TempDir(), "kith-agent")
	l.runProgram("", "go", "build", "-o", program, "github.com/kithnet/kith/cmd/kith-agent")
	cmd := exec.CommandContext(l.Context(), program, "-config", l.agent.ConfigFile)
	cmd.Env = append(os.Environ(), "GOGC=", "GOMEMLIMIT=") // the test runners tune both, and the DaemonSet sets neither
	cmd.Stderr = l.Output()
	mustDo(l, "start the agent", cmd.Start())
	l.Cleanup(func() { _ = cmd.Wait() }) // the end of the test kills it
	l.awaitReport(l.agent, "the agent is ready", func(r agentapi.Report) bool { return r.Ready })
	return cmd.Process.Pid
}

func TestBurstOfDistinctFlowsStaysWithinTheMemoryRequest(t *testing.T) {
	const (
		requestMiB             = 128 // resources.agent.requests.memory of the chart
		policies, peers, flows = 500, 250, 100_000
		firstPort, lastPort    = 1000, 60000
	)
	inRuntimeLab(t, func(l *runtimeLab) {
		peerIP := func(i int) netip.Addr { return netip.AddrFrom4([4]byte{10, 244, 2, byte(2 + i)}) }
		pid := l.startAgentProcess()
		l.addSilentPeer(1)
		for i := range peers {
			name, ip := fmt.Sprint("peer", i), peerIP(i).String()
			l.api.write(watch.Added, "pods", &unstructured.Unstructured{Object: map[string]any{
				"metadata": map[string]any{"namespace": "shop", "name": name, "uid": name, "labels": map[string]any{"app": name}},
				"spec":     map[string]any{"nodeName": "n2"},
				"status":   map[string]any{"phase": "Running", "podIP": ip, "podIPs": []any{map[string]any{"ip": ip}}},
			}})
		}
		for i := range int64(policies - 1) {
			l.api.write(watch.Added, "networkpolicies", egressPolicy(fmt.Sprint("port-", i+1), i+1, i+1))
		}
		l.api.write(watch.Added, "networkpolicies", egressPolicy("wide", firstPort, lastPort))
		sandbox := l.newSandbox("client")
		l.add(sandbox)
		client, outside := l.newFlowSender(sandbox.NetNS), netip.MustParseAddr("198.51.100.1")
		before := peakMemoryMiB(l.T, pid)
		for i := range flows {
			switch port := firstPort + i/3; i % 3 {
			case 0:
				client.send(netip.AddrFrom4([4]byte{198, 18 + byte(i>>16), byte(i >> 8), byte(i)}), firstPort)
			case 1:
				client.send(outside, port)
			case 2:
				client.send(peerIP(i%peers), port)
			}
		}
		port := lastPort
		kithtest.Eventually(l, "a flow after the burst is recorded", func() bool {
			port--
			client.send(netip.MustParseAddr("203.0.113.1"), port)
			time.Sleep(100 * time.Millisecond)
			records := l.readFlows(flow.Query{Last: 1, Filter: flow.Filter{To: []string{"203.0.113.1"}}})
			return len(records) > 0 && records[len(records)-1].Lost == 0
		})
		peak := peakMemoryMiB(l.T, pid)
		l.Logf("peak memory: %d MiB before the burst, %d MiB after it", before, peak)
		if peak > requestMiB {
			l.Errorf("got a peak of %d MiB, want at most %d", peak, requestMiB)
		}
		toPods := 0
		for _, r := range l.readFlows(flow.Query{}) {
			if r.Destination.Owner != nil && r.Decision != nil && r.Policy == "shop/wide" {
				toPods++
			}
		}
		if toPods < peers {
			l.Errorf("got %d records with a peer and the policy, want at least %d", toPods, peers)
		}
	})
}
