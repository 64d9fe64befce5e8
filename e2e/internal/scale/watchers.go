package scale

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
)

const (
	extraWatchers   = 200
	churnedPodCount = 10
	// agentPodSelector is the field selector of the agent's cluster-wide pod watch.
	agentPodSelector = "status.phase!=Succeeded,status.phase!=Failed"
)

// measureWatchCost measures the API server's CPU time for sending one pod's events to one additional agent. It starts
// and stops the same number of pods with and without extraWatchers watches, each on its own connection, and compares
// the CPU time. The result omits the ordering checks that a real agent makes.
func (b *bench) measureWatchCost(ctx context.Context) error {
	without, err := b.serverCPUForPodChurn(ctx)
	if err != nil {
		return err
	}
	list, err := b.client.CoreV1().Pods("").List(ctx, metav1.ListOptions{Limit: 1})
	if err != nil {
		return fmt.Errorf("list pods: %w", err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for range extraWatchers {
		if err := b.startDummyPodWatch(ctx, list.ResourceVersion); err != nil {
			return err
		}
	}
	with, err := b.serverCPUForPodChurn(ctx)
	if err == nil {
		b.results.add(rowServerCPU, 1000*(with-without).Seconds()/extraWatchers/churnedPodCount)
	}
	return err
}

// serverCPUForPodChurn returns the API server's CPU time for starting and stopping churnedPodCount pods.
func (b *bench) serverCPUForPodChurn(ctx context.Context) (time.Duration, error) {
	before, errBefore := b.apiServer.cpuTime()
	err := errors.Join(b.repeatEvent(churnedPodCount, func() error { return b.startAndStopRemotePod(ctx) }), sleep(ctx, settleTime/4))
	after, errAfter := b.apiServer.cpuTime()
	return after - before, errors.Join(errBefore, err, errAfter)
}

func (b *bench) startDummyPodWatch(ctx context.Context, version string) error {
	config := rest.CopyConfig(b.config)
	config.Dial = (&net.Dialer{}).DialContext // a custom dialer keeps client-go from sharing the connection
	client, err := kubernetes.NewForConfig(config)
	if err != nil {
		return err
	}
	events, err := client.CoreV1().RESTClient().Get().Resource("pods").Param("watch", "true").Param("resourceVersion", version).
		Param("fieldSelector", agentPodSelector).Stream(ctx)
	if err != nil {
		return fmt.Errorf("watch pods: %w", err)
	}
	go func() {
		defer events.Close()
		_, _ = io.Copy(io.Discard, events) // returns when ctx is done
	}()
	return nil
}
