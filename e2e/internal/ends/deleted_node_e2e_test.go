//go:build e2e

package ends

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/internal/ends/tcpend"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// deletedNodeLimit is how long after the removal of a deleted Node's pod a peer may learn that its connection has ended.
const deletedNodeLimit = 90 * time.Second

// TestPeersOfTerminatedNodeAreResetOnceItsNodeIsDeleted has its own cluster, because the node does not return.
func TestPeersOfTerminatedNodeAreResetOnceItsNodeIsDeleted(t *testing.T) {
	c := startCluster(t)
	c.Must(c.BuildKith(t.Context()))
	c.Must(c.InstallKith(t.Context()))
	runWithCapture(c, checkPeersOfTerminatedNode)
}

func checkPeersOfTerminatedNode(c *fixture.Cluster) {
	r := Scenario{Events: []Event{NoEvent, NoEventIsolated}, Node: 1}.newRun(c)
	r.startProcesses()
	r.openConnections()
	peers := r.endsBehindFarNode()

	r.Must(r.Disconnect(r.NodeName(1)))
	time.Sleep(deletedNodeLimit)
	for _, e := range peers {
		if report, ended := e.process.find(tcpend.Ended, e.name); ended {
			r.T.Errorf("%s: got %q while the node is only unreachable, want no reset", e.name, report.Detail)
		}
	}

	r.MustKubectl("delete", "node", r.NodeName(1))
	fixture.Poller{Timeout: 3 * time.Minute, Interval: time.Second}.Await(r.T, "Kubernetes has removed the node's pods", func() error {
		if left := r.kubectl("get", "pods", "-o", "name", "--field-selector=spec.nodeName="+r.NodeName(1)); strings.Contains(left, "pod/") {
			return fmt.Errorf("got %s", left)
		}
		return nil
	})
	r.checkResetsSince(time.Now(), peers)
	for _, client := range []string{farPod, farNode} {
		for _, ip := range r.subjects[0].ips {
			r.checkRefusal(r.processes[client], ip)
		}
	}
}

// endsBehindFarNode returns the other ends of the subjects' connections that cross the tunnel to the far node.
func (r *run) endsBehindFarNode() (all []connectionEnd) {
	for _, s := range r.subjects {
		for _, e := range s.ends() {
			isPeerPod := e.process == r.peerPod(s, farPod)
			isClientOnOrBehindNode := slices.Contains([]string{"from " + farNode, "from outside by NodePort of " + farNode}, e.path.name)
			if isPeerPod || isClientOnOrBehindNode && e.process != s.process {
				all = append(all, e)
			}
		}
	}
	return all
}

func (r *run) checkResetsSince(removed time.Time, peers []connectionEnd) {
	isOpen := func(e connectionEnd) bool { return e.process.require(tcpend.Ended, e.name) != nil }
	for slices.ContainsFunc(peers, isOpen) && time.Since(removed) < deletedNodeLimit {
		time.Sleep(r.Poller.Interval)
	}
	r.T.Logf("checked %d ends until %.1f s after the pods' removal", len(peers), time.Since(removed).Seconds())
	for _, e := range peers {
		if report, _ := e.process.find(tcpend.Ended, e.name); report.Detail != tcpend.Reset && report.Detail != tcpend.Aborted {
			r.T.Errorf("%s: got the end %q, want %s", e.name, report.Detail, bothReset)
		}
	}
}

func (r *run) checkRefusal(client *process, server netip.Addr) {
	name := "dial " + server.String()
	client.send(r.Cluster, tcpend.Command{Verb: tcpend.Try, Name: name, Address: netip.AddrPortFrom(server, tcpend.Port).String()})
	r.Poller.Require(r.T, func() error { return client.require(tcpend.Blocked, name) })
	if report, _ := client.find(tcpend.Blocked, name); !strings.Contains(report.Detail, "connection refused") {
		r.T.Errorf("%s: got %q, want a refusal", client.name, report.Detail)
	}
}
