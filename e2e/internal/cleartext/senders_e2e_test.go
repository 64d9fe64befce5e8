//go:build e2e

package cleartext

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/kithnet/kith/e2e/internal/cleartext/marker"
)

// sender is a pod that sends on its paths from the moment at which its container starts.
type sender struct {
	name     string
	paths    []path
	manifest string
}

// startSender creates a sender, which lasts until the test ends. It does not wait for the pod.
func (c testCluster) startSender(on *node, in network, destinations []destination) sender {
	s := sender{name: fmt.Sprintf("%s-sender-%s", in, on.Name)}
	s.paths = newPaths(s.name, destinations, smallUDP(), largeTCP())
	list, err := json.Marshal(s.paths)
	c.Must(err)
	s.manifest = on.podManifest(s.name, in, fmt.Sprintf("args: [marker-repeat, %q]", list))
	c.MustApply(s.manifest)
	c.T.Cleanup(func() { c.deletePods(s.name) })
	return s
}

// readProgress returns the counters of a sender's container, or an error unless that container started after since.
func (c testCluster) readProgress(s sender, since time.Time) (p marker.Progress, err error) {
	out, err := c.Kubectl(c.T.Context(), "-n", namespace, "logs", "--tail=1", s.name)
	if err != nil {
		return p, err
	}
	if err := json.Unmarshal([]byte(out), &p); err != nil {
		return p, fmt.Errorf("%s printed %q: %w", s.name, out, err)
	}
	if p.Started.Before(since) {
		return p, fmt.Errorf("%s has not started again", s.name)
	}
	return p, nil
}

// awaitRequests waits until a container that started after since has sent ten further requests on each path.
func (c testCluster) awaitRequests(s sender, since time.Time) {
	c.T.Helper()
	c.awaitCounters(s, since, "sends", func(p marker.Progress) map[string]int { return p.Sent })
}

// awaitReplies is like awaitRequests for replies.
func (c testCluster) awaitReplies(s sender, since time.Time) {
	c.T.Helper()
	c.awaitCounters(s, since, "gets replies", func(p marker.Progress) map[string]int { return p.Replies })
}

func (c testCluster) awaitCounters(s sender, since time.Time, verb string, counters func(marker.Progress) map[string]int) {
	c.T.Helper()
	const wantIncrease = 10
	var first marker.Progress
	c.Await(s.name+" "+verb, func() error {
		latest, err := c.readProgress(s, since)
		if err != nil {
			return err
		}
		if !latest.Started.Equal(first.Started) {
			first = latest
		}
		var behind []string
		for _, p := range s.paths {
			if counters(latest)[p.Name] < counters(first)[p.Name]+wantIncrease {
				behind = append(behind, p.Name)
			}
		}
		return listError("paths make no progress", behind)
	})
}
