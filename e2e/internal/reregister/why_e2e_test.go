//go:build e2e

package reregister

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

// prepareWhyChecks starts a pod on each node. After the deletion of the given Node, the returned function compares kith
// why with real connections between those pods.
func prepareWhyChecks(c *fixture.Cluster, node string) (check func()) {
	c.MustApply(fixture.WebServerPod("stays", c.NodeName(0)) + fixture.WebServerPod("orphan", node))
	c.KubectlWithTimeout("wait", "--for=condition=Ready", "pod/stays", "pod/orphan")
	ip := func(pod string) string { return c.MustKubectl("get", "pod", pod, "-o", "jsonpath={.status.podIP}") }
	survivorIP, orphanIP := ip("stays"), ip("orphan")
	survivor, orphan := c.RunningPodNetns(c.NodeName(0), "stays"), c.RunningPodNetns(node, "orphan")
	connect := func(netns, to string) error {
		return nsenter.Path(netns, func() error {
			conn, err := net.DialTimeout("tcp", to+":8080", time.Second)
			if err != nil {
				return err
			}
			return conn.Close()
		})
	}
	c.Await("the pods reach each other", func() error { return errors.Join(connect(survivor, orphanIP), connect(orphan, survivorIP)) })
	checkWhy := func(args, cause string) {
		out, err := c.CheckKith("why "+args, 1, cause)
		for _, wrong := range []string{"!!!", "is outside the cluster"} {
			if strings.Contains(out, wrong) {
				err = errors.Join(err, fmt.Errorf("kith why %s: got %q in:\n%s", args, wrong, out))
			}
		}
		if err != nil {
			c.T.Error(err)
		}
	}
	return func() {
		c.Await("the other node refuses connections to the pod", func() error {
			if err := connect(survivor, orphanIP); !errors.Is(err, syscall.ECONNREFUSED) {
				return fmt.Errorf("got %v", err)
			}
			return nil
		})
		// Kubernetes deletes the pod after about a minute, unless its Node is back.
		checkWhy("orphan stays:8080", "the Node "+node+" was deleted")
		checkWhy("stays orphan:8080", "in the pod CIDR of a deleted Node")
		if connect(orphan, survivorIP) == nil {
			c.T.Error("the pod of the deleted Node still connects")
		}
		c.MustKubectl("delete", "pod", "orphan", "--force")
		checkWhy("stays "+orphanIP+":8080", "in the pod CIDR of a deleted Node")
	}
}
