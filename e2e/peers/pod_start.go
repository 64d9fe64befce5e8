package peers

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/window"
)

const podStartProbeInterval = time.Millisecond

// measurePodStarts starts pods one at a time, and probes each as soon as it has an IP address, with new connections
// that its policy allows and with others that it denies.
func (l *Lab) measurePodStarts(ctx context.Context, c *contender, v rowValues) error {
	watched, cancel := context.WithCancel(ctx)
	defer cancel()
	root, err := l.NodeRootDir(c.node)
	if err != nil {
		return err
	}
	newPods := make(chan *window.Endpoint, podStartCount)
	if err := window.WatchPods(watched, window.WatchedNode{Node: c.node, Root: root, Family: unix.AF_INET}, func(e *window.Endpoint) { newPods <- e }); err != nil {
		return err
	}
	var first []time.Duration
	maxLeaked := 0
	for i := range podStartCount {
		if err := l.createPod(ctx, fmt.Sprintf("%s-%s-start%d", roleTarget, c.key, i), roleTarget, c.node); err != nil {
			return err
		}
		select {
		case e := <-newPods:
			elapsed, leaked, err := l.probeNewPod(c, e)
			if err := errors.Join(err, e.Close()); err != nil {
				return errors.Join(err, l.deleteTargetPods(ctx, c))
			}
			first, maxLeaked = append(first, elapsed), max(maxLeaked, leaked)
		case <-time.After(podTimeout):
			return errors.New("a pod gets no network")
		}
	}
	v[rowFirstPacketLatency] = toMilliseconds(window.PercentilesOf(first).P50)
	if c.program != "" {
		v[rowLeakedPackets] = float64(maxLeaked)
	}
	return l.deleteTargetPods(ctx, c)
}

// probeNewPod returns the time until a new pod received its first allowed datagram, and the number of denied datagrams
// that it received.
func (l *Lab) probeNewPod(c *contender, e *window.Endpoint) (first time.Duration, leaked int, err error) {
	allowed, err := startProber(l.podEndpoint(roleClient, c), e, probePort, manySrcPorts, podStartProbeInterval)
	if err != nil {
		return 0, 0, err
	}
	defer allowed.stop()
	if c.program == "" {
		first, ok := allowed.awaitAllowed(e.IPAssignedAt, changeTimeout)
		if !ok {
			err = errors.New("a new pod is not reached")
		}
		return first, 0, err
	}
	denied, err := startProber(l.podEndpoint(rolePlainClient, c), e, secondProbePort, manySrcPorts, podStartProbeInterval)
	if err != nil {
		return 0, 0, err
	}
	defer denied.stop()
	first, opened := allowed.awaitAllowed(e.IPAssignedAt, changeTimeout)
	if _, closed := denied.awaitDenied(e.IPAssignedAt, 300*time.Millisecond, changeTimeout); !opened || !closed {
		err = fmt.Errorf("a new pod's policy does not hold after %s", changeTimeout)
	}
	return first, denied.deliveredCount(), err
}
