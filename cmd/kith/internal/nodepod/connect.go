package nodepod

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/cmd/kith/connectivity/echo"
	"github.com/kithnet/kith/cmd/kith/internal/cluster"
)

// transferBytes is the size of a test transfer. It is large enough to need packets of the full MTU.
const transferBytes = 64 << 10

// Connect starts a pod on a node and on each peer, whichever CNI plugin they use, and checks TCP in both directions.
func (r *Runner) Connect(ctx context.Context, node string, peers []string) error {
	nodes := append([]string{node}, peers...)
	pods := make([]*corev1.Pod, len(nodes))
	var starts, checks errgroup.Group
	for i, name := range nodes {
		starts.Go(func() (err error) {
			pod := r.newPod(name, "echo", "/kith-echo")
			pod.Spec.SecurityContext = &corev1.PodSecurityContext{RunAsUser: new(int64(65532))}
			if pods[i], err = r.start(ctx, pod); err != nil {
				return fmt.Errorf("start a test pod on node %s: %w", name, err)
			}
			return nil
		})
	}
	if err := starts.Wait(); err != nil {
		return err
	}
	for _, peer := range pods[1:] {
		checks.Go(func() error { return errors.Join(r.checkTCP(ctx, pods[0], peer), r.checkTCP(ctx, peer, pods[0])) })
	}
	return checks.Wait()
}

func (r *Runner) checkTCP(ctx context.Context, from, to *corev1.Pod) error {
	if len(to.Status.PodIPs) == 0 {
		return fmt.Errorf("the test pod on node %s has no IP", to.Spec.NodeName)
	}
	err := cluster.Poll(ctx, r.timeout, func() error {
		for _, ip := range to.Status.PodIPs {
			address := net.JoinHostPort(ip.IP, strconv.Itoa(echo.Port))
			if err := r.runEchoClient(ctx, from.Name, echo.Question{Kind: echo.Ask, Network: "tcp", Address: address, Bytes: transferBytes, Within: 10 * time.Second}); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("connect from a pod on node %s to a pod on node %s: %w", from.Spec.NodeName, to.Spec.NodeName, err)
	}
	return nil
}

// runEchoClient sends one request to `kith-echo ask` in the pod. It keeps the client's standard input open, because the
// client exits when that is closed.
func (r *Runner) runEchoClient(ctx context.Context, pod string, q echo.Question) error {
	ctx, cancel := context.WithTimeout(ctx, q.Within+r.timeout)
	defer cancel()
	in, requests := io.Pipe()
	replies, out := io.Pipe()
	defer func() { _, _ = requests.Close(), replies.Close() }()
	// If this write fails, the stream has closed, and reading the reply below reports the error.
	go func() { _ = json.NewEncoder(requests).Encode([]echo.Question{q}) }()
	go func() {
		at := cluster.ContainerKey{Namespace: r.namespace, Pod: pod, Container: containerName}
		out.CloseWithError(r.client.ExecStream(ctx, at, []string{"/kith-echo", "ask"}, in, out))
	}()
	var reply echo.Reply
	if err := json.NewDecoder(replies).Decode(&reply); err != nil {
		return fmt.Errorf("exec in pod %s: %w", pod, err)
	}
	_, _ = io.Copy(io.Discard, replies) // wait until the client has exited
	if reply.Error != "" {
		return errors.New(reply.Error)
	}
	return nil
}
