//go:build e2e

package e2e

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/window"
)

// Rates are datagrams per second in each direction: mainPairRate between the first two nodes, and otherPairsRate
// between all other pairs.
const (
	rotationRate = 2000
	rotationRest = 200
	rotationPort = 8000 // each stream uses the next port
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

// keyStatus is the part of an agent's status that covers its WireGuard keys.
type keysOf struct {
	Keys struct {
		Generation, Settled uint32
		WaitsFor            []string
	}
	Peers []struct {
		Node, PresharedKey string
		LastHandshake      time.Time
	}
	Problems []string
}

// rotationFixture runs UDP streams between pods on all nodes during key rotations.
type rotating struct {
	*testing.T
	ends    map[string]*window.End // pods by node name
	agents  map[string]*http.Client
	streams []*window.Stream
	phases  []phase
}

// testPhase is a time span in which keys were rotated, or an equally long control span without rotation.
type phase struct {
	name     string
	from, to time.Time
}

const (
	turning = "keys change"
	resting = "as long a time without"
	absent  = "an agent stopped"
)

// TestKeyRotationLosesNoPackets rotates all keys repeatedly, once with a stopped agent, under steady traffic between
// pods on all nodes. No pod packet may cross the underlay unencrypted, and no datagram may be lost.
//
// Each rotation is followed by an equally long control phase. Loss in that phase means that the machine is short of CPU
// and its queues overflow. The test then logs this, and requires only that no pair is interrupted for longer than
// maxLossRun.
func TestRotationUnderLoad(t *testing.T) {
	rotations := soak(1, 4)
	if n, err := strconv.Atoi(os.Getenv("KITH_E2E_ROTATIONS")); err == nil {
		rotations = n
	}
	ctx, cancel := context.WithTimeout(t.Context(), testLimit+time.Duration(rotations)*time.Minute)
	defer cancel()
	r := newRotating(ctx, t)
	r.agreed(ctx, time.Time{}) // a node that an earlier test disconnected may still be negotiating
	capture, err := shared.Capture()
	r.must("watch the underlay", err)
	r.load()
	for i := range rotations {
		node := shared.Members[i%len(shared.Members)].Name
		took := r.during(turning, func() {
			r.settle(ctx, r.rotate(node))
			<-time.After(late)
		})
		t.Logf("generation after %s", took.Round(time.Millisecond))
		r.during(resting, func() { <-time.After(took) })
	}
	r.during(absent, func() { r.away(ctx) })
	for _, s := range r.streams {
		s.Stop()
	}
	seen, err := capture.Stop()
	r.must("watch the underlay", err)
	t.Logf("the underlay meanwhile:\n%s", seen)
	if seen.Leaks != 0 || seen.MissedAt != 0 {
		t.Errorf("%d packets with a pod address on the underlay, %d not seen", seen.Leaks, seen.MissedAt)
	}
	r.judge()
}

// maxLossRun limits how long a stream may lose every datagram on a machine that is short of CPU. lossAttributionDelay
// is how long after a rotation a loss is still attributed to it.
const (
	cut  = 5 * time.Second
	late = 3 * time.Second
)

func (r *rotating) judge() {
	r.Helper()
	machine := r.lost(resting)
	r.Logf("%s: %s", resting, machine)
	if machine.Sent == 0 {
		r.Error("nothing was sent")
	}
	for _, name := range []string{turning, absent} {
		l := r.lost(name)
		r.Logf("%s: %s", name, l)
		switch {
		case machine.Lost == 0 && l.Lost > 0:
			r.Errorf("%s: %d of %d lost", name, l.Lost, l.Sent)
		case l.Lost > 0:
			r.Logf("this machine loses datagrams while no keys change, too: how many of these a change of keys loses is not known")
		}
	}
	from, to := r.phases[0].from, r.phases[len(r.phases)-1].to
	for _, s := range r.streams {
		for _, run := range s.Loss(from, to).Runs {
			if took := run.Last.Sub(run.First); took > cut {
				r.Errorf("%s: all that was sent for %s from %s on was lost", s, took, run.First.Format("15:04:05.000"))
			}
		}
	}
}

// lossDuring sums the loss of all streams over all phases with the given name.
func (r *rotating) lost(name string) window.Loss {
	var all window.Loss
	for _, p := range r.phases {
		if p.name != name {
			continue
		}
		for _, s := range r.streams {
			l := s.Loss(p.from, p.to)
			all.Sent, all.Lost, all.Runs = all.Sent+l.Sent, all.Lost+l.Lost, append(all.Runs, l.Runs...)
		}
	}
	return all
}

func (r *rotating) during(name string, do func()) time.Duration {
	p := phase{name: name, from: time.Now()}
	do()
	p.to = time.Now()
	r.phases = append(r.phases, p)
	return p.to.Sub(p.from)
}

// rotateWithStoppedAgent requests two new key generations while one agent is stopped. The other agents adopt the first
// and defer the second. The stopped agent must catch up with both when it resumes.
func (r *rotating) away(ctx context.Context) {
	r.Helper()
	asked, other := shared.Members[0].Name, shared.Members[1].Name
	stopped := shared.Members[len(shared.Members)-1].Name
	r.must("stop agent", shared.Signal(stopped, "kith-agent", unix.SIGSTOP))
	goOn := sync.OnceFunc(func() { r.must("let agent go on", shared.Signal(stopped, "kith-agent", unix.SIGCONT)) })
	defer goOn()
	first := r.rotate(asked)
	r.await(ctx, func(node string, k keysOf) bool { return node == stopped || k.Keys.Generation >= first })
	second := r.rotate(asked)
	r.await(ctx, func(node string, k keysOf) bool { return node != asked || slices.Contains(k.Keys.WaitsFor, stopped) })
	if second != first+1 {
		r.Errorf("generations %d and %d were asked for", first, second)
	}
	goOn()
	began := time.Now()
	r.settle(ctx, second)
	r.agreed(ctx, began)
	r.Logf("%s, stopped during two changes of keys that %s and %s made or asked for, has caught up after %s", stopped, asked, other, time.Since(began).Round(time.Millisecond))
}

func (r *rotating) must(what string, err error) {
	r.Helper()
	if err != nil {
		r.Fatalf("%s: %v", what, err)
	}
}

func newRotating(ctx context.Context, t *testing.T) *rotating {
	t.Helper()
	r := &rotating{T: t, ends: map[string]*window.End{}, agents: map[string]*http.Client{}}
	r.must("make pods", shared.Apply(ctx, rotationManifest))
	t.Cleanup(func() {
		if _, err := shared.Kubectl(context.Background(), "delete", "namespace", "rotation", "--timeout=600s"); err != nil {
			t.Error(err)
		}
	})
	kubectl(ctx, t, "-n", "rotation", "rollout", "status", "daemonset/end", "--timeout=600s")
	nodes := map[netip.Addr]string{}
	fields := strings.Fields(kubectl(ctx, t, "-n", "rotation", "get", "pods", "-o",
		`jsonpath={range .items[*]}{.spec.nodeName} {.status.podIP} {end}`))
	for i := 0; i+1 < len(fields); i += 2 {
		nodes[netip.MustParseAddr(fields[i+1])] = fields[i]
	}
	found := make(chan *window.End, 100)
	for _, n := range shared.Members {
		root, err := shared.Root(n.Name)
		r.must("find node", err)
		r.must("find pods", window.Spy(ctx, window.Site{Node: n.Name, Root: root, Family: family()}, func(e *window.End) { found <- e }))
		r.agents[n.Name] = &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", filepath.Join(root, "run/kith/agent.sock"))
		}}, Timeout: 20 * time.Second}
	}
	for len(r.ends) < len(shared.Members) {
		select {
		case <-ctx.Done():
			t.Fatalf("%d of %d pods found", len(r.ends), len(shared.Members))
		case e := <-found:
			if node, ok := nodes[e.Address]; ok && node == e.Node {
				r.ends[node] = e
			}
		}
	}
	return r
}

// startStreams starts a stream in each direction between each pair of nodes.
func (r *rotating) load() {
	r.Helper()
	for i, a := range shared.Members {
		for j, b := range shared.Members {
			if i == j {
				continue
			}
			rate := rotationRest
			if i+j == 1 {
				rate = rotationRate
			}
			s, err := window.NewStream(r.ends[a.Name], r.ends[b.Name], uint16(rotationPort+len(r.streams)), rate)
			r.must("start stream", err)
			r.streams = append(r.streams, s)
		}
	}
}

// callAgent sends a request to a node's agent, as the CLI does, and decodes the response.
func (r *rotating) ask(node, method, path string, answer any) error {
	request, err := http.NewRequest(method, "http://agent"+path, bytes.NewReader(nil))
	if err != nil {
		return err
	}
	response, err := r.agents[node].Do(request)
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

func (r *rotating) rotate(node string) uint32 {
	r.Helper()
	var answer struct{ Generation uint32 }
	r.must("ask for new keys", r.ask(node, http.MethodPost, "/v1/mesh/rotate", &answer))
	return answer.Generation
}

// awaitSettled waits until every node is settled in the given generation.
func (r *rotating) settle(ctx context.Context, generation uint32) {
	r.Helper()
	r.await(ctx, func(_ string, k keysOf) bool { return k.Keys.Settled >= generation })
}

// awaitPresharedKeys waits until no node waits for another, and every pair has a preshared key and a handshake after
// the given time.
func (r *rotating) agreed(ctx context.Context, since time.Time) {
	r.Helper()
	r.await(ctx, func(_ string, k keysOf) bool {
		fine := len(k.Keys.WaitsFor) == 0 && len(k.Peers) == len(shared.Members)-1
		for _, p := range k.Peers {
			fine = fine && p.PresharedKey == "agreed" && p.LastHandshake.After(since)
		}
		return fine
	})
}

// awaitKeyStatus waits until every node's status satisfies the predicate. It tries an empty status first, so that the
// predicate can skip a stopped agent.
func (r *rotating) await(ctx context.Context, fine func(node string, k keysOf) bool) {
	r.Helper()
	for {
		var not []string
		for node := range r.agents {
			var k keysOf
			var err error
			if !fine(node, k) {
				err = r.ask(node, http.MethodGet, "/v1/status", &k)
			}
			if err != nil || !fine(node, k) {
				not = append(not, fmt.Sprintf("%s: %+v, %v", node, k, err))
			}
		}
		if len(not) == 0 {
			return
		}
		select {
		case <-ctx.Done():
			r.Fatalf("waited in vain:\n%s", strings.Join(not, "\n"))
		case <-time.After(200 * time.Millisecond):
		}
	}
}
