//go:build e2e

package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/window"
)

// Rates are datagrams per second in each direction: mainPairRate between the first two nodes, and otherPairsRate
// between all other pairs.
const (
	mainPairRate    = 2000
	otherPairsRate  = 200
	firstStreamPort = 8000 // each stream uses the next port
)

const rotationManifest = `
apiVersion: v1
kind: Namespace
metadata: {name: rotation}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: end, namespace: rotation}
spec:
  selector: {matchLabels: {app: end}}
  template:
    metadata: {labels: {app: end}}
    spec:
      tolerations: [{operator: Exists}]
      terminationGracePeriodSeconds: 0
      containers: [{name: pause, image: "` + artifacts.PauseImage + `"}]
---
`

// rotationFixture runs UDP streams between pods on all nodes during key rotations.
type rotationFixture struct {
	*testing.T
	pods         map[string]*window.Endpoint // pods by node name
	agentClients map[string]*http.Client
	streams      []*window.Stream
	phases       []testPhase
}

// testPhase is a time span in which keys were rotated, or an equally long control span without rotation.
type testPhase struct {
	name     string
	from, to time.Time
}

const (
	phaseRotation     = "during rotation"
	phaseControl      = "control phase"
	phaseAgentStopped = "with a stopped agent"
)

var rotationCount = fixture.Flag(flag.Int, "rotations", "KITH_E2E_ROTATIONS", fixture.ScaledCount(1, 4), "key rotations under traffic")

// TestKeyRotationLosesNoPackets rotates all keys repeatedly, once with a stopped agent, under steady traffic between
// pods on all nodes. No pod packet may cross the underlay unencrypted, and no datagram may be lost.
//
// Each rotation is followed by an equally long control phase without rotation. Loss in a control phase means that the
// machine is short of CPU and its queues overflow. In that case the test tolerates loss, and requires only that no
// stream is interrupted for longer than maxStreamInterruption.
func TestKeyRotationLosesNoPackets(t *testing.T) {
	rotations := *rotationCount
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout+time.Duration(rotations)*time.Minute)
	defer cancel()
	r := newRotationFixture(ctx, t)
	// a node that an earlier test disconnected may still be negotiating its preshared keys
	r.awaitPresharedKeys(ctx, time.Time{})
	capture, err := sharedCluster.Capture()
	fixture.MustDo(r, "watch the underlay", err)
	r.startStreams()
	for i := range rotations {
		node := sharedCluster.Members[i%len(sharedCluster.Members)].Name
		elapsed := r.runPhase(phaseRotation, func() {
			r.awaitRotationComplete(ctx, r.requestRotation(node))
			<-time.After(lossAttributionDelay)
		})
		t.Logf("new generation settled after %s", elapsed.Round(time.Millisecond))
		r.runPhase(phaseControl, func() { <-time.After(elapsed) })
	}
	r.runPhase(phaseAgentStopped, func() { r.rotateWithStoppedAgent(ctx) })
	for _, s := range r.streams {
		s.Stop()
	}
	seen, err := capture.Stop()
	fixture.MustDo(r, "watch the underlay", err)
	t.Logf("the underlay meanwhile:\n%s", seen)
	if seen.Leaks != 0 || seen.MissedLeaks != 0 {
		t.Errorf("%d packets with a pod address on the underlay, %d not seen", seen.Leaks, seen.MissedLeaks)
	}
	r.checkLoss()
}

// maxStreamInterruption limits how long a stream may lose every datagram on a machine that is short of CPU.
// lossAttributionDelay is how long after a rotation a lost datagram is still blamed on the rotation.
const (
	maxStreamInterruption = 5 * time.Second
	lossAttributionDelay  = 3 * time.Second
)

func (r *rotationFixture) checkLoss() {
	r.Helper()
	controlLoss := r.lossDuring(phaseControl)
	r.Logf("%s: %s", phaseControl, controlLoss)
	if controlLoss.Sent == 0 {
		r.Error("nothing was sent")
	}
	for _, name := range []string{phaseRotation, phaseAgentStopped} {
		l := r.lossDuring(name)
		r.Logf("%s: %s", name, l)
		switch {
		case controlLoss.Lost == 0 && l.Lost > 0:
			r.Errorf("%s: %d of %d lost", name, l.Lost, l.Sent)
		case l.Lost > 0:
			r.Logf("this machine also loses datagrams without a rotation, so the loss cannot be attributed")
		}
	}
	from, to := r.phases[0].from, r.phases[len(r.phases)-1].to
	for _, s := range r.streams {
		for _, run := range s.Loss(from, to).Bursts {
			if elapsed := run.Last.Sub(run.First); elapsed > maxStreamInterruption {
				r.Errorf("%s: every datagram was lost for %s, starting at %s", s, elapsed, run.First.Format("15:04:05.000"))
			}
		}
	}
}

// lossDuring sums the loss of all streams over all phases with the given name.
func (r *rotationFixture) lossDuring(name string) window.Loss {
	var all window.Loss
	for _, p := range r.phases {
		if p.name != name {
			continue
		}
		for _, s := range r.streams {
			l := s.Loss(p.from, p.to)
			all.Sent = all.Sent + l.Sent
			all.Lost = all.Lost + l.Lost
			all.Bursts = append(all.Bursts, l.Bursts...)
		}
	}
	return all
}

func (r *rotationFixture) runPhase(name string, do func()) time.Duration {
	p := testPhase{name: name, from: time.Now()}
	do()
	p.to = time.Now()
	r.phases = append(r.phases, p)
	return p.to.Sub(p.from)
}

// rotateWithStoppedAgent requests two key rotations while one agent is stopped. The other agents carry out the first
// rotation, and postpone the second until the stopped agent responds. That agent must catch up with both rotations when
// it resumes.
func (r *rotationFixture) rotateWithStoppedAgent(ctx context.Context) {
	r.Helper()
	requester, other := sharedCluster.Members[0].Name, sharedCluster.Members[1].Name
	stopped := sharedCluster.Members[len(sharedCluster.Members)-1].Name
	fixture.MustDo(r, "stop agent", sharedCluster.Signal(stopped, "kith-agent", unix.SIGSTOP))
	resume := sync.OnceFunc(func() {
		fixture.MustDo(r, "let agent go on", sharedCluster.Signal(stopped, "kith-agent", unix.SIGCONT))
	})
	defer resume()
	first := r.requestRotation(requester)
	r.awaitKeyStatus(ctx, func(node string, k fixture.AgentStatus) bool { return node == stopped || k.Keys.Generation >= first })
	second := r.requestRotation(requester)
	r.awaitKeyStatus(ctx, func(node string, k fixture.AgentStatus) bool {
		return node != requester || slices.Contains(k.Keys.WaitsFor, stopped)
	})
	if second != first+1 {
		r.Errorf("got the generations %d and %d, want consecutive ones", first, second)
	}
	resume()
	start := time.Now()
	r.awaitRotationComplete(ctx, second)
	r.awaitPresharedKeys(ctx, start)
	r.Logf("%s, stopped during two key rotations of %s and %s, has caught up after %s", stopped, requester, other, time.Since(start).Round(time.Millisecond))
}

func newRotationFixture(ctx context.Context, t *testing.T) *rotationFixture {
	t.Helper()
	r := &rotationFixture{T: t, pods: map[string]*window.Endpoint{}, agentClients: map[string]*http.Client{}}
	applyYAML(ctx, t, rotationManifest)
	t.Cleanup(func() { discardNamespaces(t, "rotation") })
	kubectl(ctx, t, "-n", "rotation", "rollout", "status", "daemonset/end", "--timeout=600s")
	nodes := map[netip.Addr]string{}
	fields := strings.Fields(kubectl(ctx, t, "-n", "rotation", "get", "pods", "-o",
		`jsonpath={range .items[*]}{.spec.nodeName} {.status.podIP} {end}`))
	for i := 0; i+1 < len(fields); i += 2 {
		nodes[netip.MustParseAddr(fields[i+1])] = fields[i]
	}
	found := make(chan *window.Endpoint, 100)
	for _, n := range sharedCluster.Members {
		root, err := sharedCluster.NodeRootDir(n.Name)
		fixture.MustDo(r, "find node", err)
		fixture.MustDo(r, "find pods", window.WatchPods(ctx, window.WatchedNode{Node: n.Name, Root: root, Family: primaryFamily()}, func(e *window.Endpoint) { found <- e }))
		r.agentClients[n.Name] = &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(root, "run/kith/agent.sock"))
		}}, Timeout: 20 * time.Second}
	}
	for len(r.pods) < len(sharedCluster.Members) {
		select {
		case <-ctx.Done():
			t.Fatalf("%d of %d pods found", len(r.pods), len(sharedCluster.Members))
		case e := <-found:
			if node, ok := nodes[e.Address]; ok && node == e.Node {
				r.pods[node] = e
			}
		}
	}
	return r
}

// startStreams starts a stream in each direction between each pair of nodes.
func (r *rotationFixture) startStreams() {
	r.Helper()
	for i, a := range sharedCluster.Members {
		for j, b := range sharedCluster.Members {
			if i == j {
				continue
			}
			rate := otherPairsRate
			if i+j == 1 {
				rate = mainPairRate
			}
			s, err := window.NewStream(r.pods[a.Name], r.pods[b.Name], uint16(firstStreamPort+len(r.streams)), rate)
			fixture.MustDo(r, "start stream", err)
			r.streams = append(r.streams, s)
		}
	}
}

// callAgent sends a request to a node's agent, as the CLI does, and decodes the response.
func (r *rotationFixture) callAgent(node, method, path string, answer any) error {
	request, err := http.NewRequest(method, "http://agent"+path, bytes.NewReader(nil))
	if err != nil {
		return err
	}
	response, err := r.agentClients[node].Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", response.Status, text)
	}
	if err == nil {
		err = json.Unmarshal(text, answer)
	}
	return err
}

// requestRotation asks a node's agent to rotate the keys, and returns the new key generation.
func (r *rotationFixture) requestRotation(node string) uint32 {
	r.Helper()
	var answer struct{ Generation uint32 }
	fixture.MustDo(r, "ask for new keys", r.callAgent(node, http.MethodPost, "/v1/mesh/rotate", &answer))
	return answer.Generation
}

// awaitRotationComplete waits until every node has completed the rotation to the given key generation.
func (r *rotationFixture) awaitRotationComplete(ctx context.Context, generation uint32) {
	r.Helper()
	r.awaitKeyStatus(ctx, func(_ string, k fixture.AgentStatus) bool { return k.Keys.Settled >= generation })
}

// awaitPresharedKeys waits until no node's key rotation is waiting for a peer, and every pair of nodes has a preshared
// key and a WireGuard handshake later than since.
func (r *rotationFixture) awaitPresharedKeys(ctx context.Context, since time.Time) {
	r.Helper()
	r.awaitKeyStatus(ctx, func(_ string, k fixture.AgentStatus) bool {
		ok := len(k.Keys.WaitsFor) == 0 && len(k.Peers) == len(sharedCluster.Members)-1
		for _, p := range k.Peers {
			ok = ok && p.PresharedKey == "agreed" && p.LastHandshake.After(since)
		}
		return ok
	})
}

// awaitKeyStatus waits until every node's status satisfies ok. It first calls ok with an empty status, and does not
// query the node if ok returns true. This lets the caller exclude a stopped agent, which would not respond.
func (r *rotationFixture) awaitKeyStatus(ctx context.Context, ok func(node string, k fixture.AgentStatus) bool) {
	r.Helper()
	for {
		var pending []string
		for node := range r.agentClients {
			var k fixture.AgentStatus
			var err error
			if !ok(node, k) {
				err = r.callAgent(node, http.MethodGet, "/v1/status", &k)
			}
			if err != nil || !ok(node, k) {
				pending = append(pending, fmt.Sprintf("%s: %+v, %v", node, k, err))
			}
		}
		if len(pending) == 0 {
			return
		}
		select {
		case <-ctx.Done():
			r.Fatalf("timed out waiting for the key status:\n%s", strings.Join(pending, "\n"))
		case <-time.After(200 * time.Millisecond):
		}
	}
}
