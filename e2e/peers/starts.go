package peers

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/window"
)

const startPeriod = time.Millisecond

// measurePodStarts starts pods one at a time, and probes each as soon as it has an IP address, with new connections
// that its policy allows and with others that it denies.
func (l *Lab) starts(ctx context.Context, c *contender, v values) error {
	watched, cancel := context.WithCancel(ctx)
	defer cancel()
	root, err := l.Root(c.node)
	if err != nil {
		return err
	}
	born := make(chan *window.End, starts)
	if err := window.Spy(watched, window.Site{Node: c.node, Root: root, Family: unix.AF_INET}, func(e *window.End) { born <- e }); err != nil {
		return err
	}
	var first []time.Duration
	most := 0
	for i := range starts {
		if err := l.create(ctx, fmt.Sprintf("%s-%s-start%d", target, c.key, i), target, c.node); err != nil {
			return err
		}
		select {
		case e := <-born:
			took, wrong, err := l.start(c, e)
			if err := errors.Join(err, e.Close()); err != nil {
				return errors.Join(err, l.remove(ctx, c))
			}
			first, most = append(first, took), max(most, wrong)
		case <-time.After(patience):
			return errors.New("a pod gets no network")
		}
	}
	v[rowFirst] = milli(window.SpreadOf(first).P50)
	if c.program != "" {
		v[rowWrong] = float64(most)
	}
	return l.remove(ctx, c)
}

// probeNewPod returns the time until a new pod received its first allowed datagram, and the number of denied datagrams
// that it received.
func (l *Lab) start(c *contender, e *window.End) (first time.Duration, wrong int, err error) {
	allowed, err := knock(l.end(client, c), e, knockPort, manyPorts, startPeriod)
	if err != nil {
		return 0, 0, err
	}
	defer allowed.stop()
	if c.program == "" {
		first, ok := allowed.opens(e.Born, seen)
		if !ok {
			err = errors.New("a new pod is not reached")
		}
		return first, 0, err
	}
	denied, err := knock(l.end(free, c), e, heldPort, manyPorts, startPeriod)
	if err != nil {
		return 0, 0, err
	}
	defer denied.stop()
	first, opened := allowed.opens(e.Born, seen)
	if _, closed := denied.closes(e.Born, 300*time.Millisecond, seen); !opened || !closed {
		err = fmt.Errorf("a new pod's policy does not hold after %s", seen)
	}
	return first, denied.count(), err
}
