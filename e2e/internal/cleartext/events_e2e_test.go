//go:build e2e

package cleartext

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/echo"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// These are the init container and the main container of the agent's pod.
const installContainer, agentContainer = "install-cni", "agent"

// holdContainer gives a container of a node's agent pod an image that lacks its program, until release is called or the
// test ends. The kubelet stops such a container if it runs, and keeps failing to start it.
func (c testCluster) holdContainer(n *node, container string) (release func()) {
	pod := c.MustKubectl("-n", "kith-system", "get", "pods", "-l", "app.kubernetes.io/name=kith",
		"--field-selector=spec.nodeName="+n.Name, "-o", "jsonpath={.items[0].metadata.name}")
	image := c.MustKubectl("-n", "kith-system", "get", "daemonset/kith", "-o", "jsonpath={.spec.template.spec.containers[0].image}")
	setImage := func(image string) {
		c.kubectlInCleanup("-n", "kith-system", "set", "image", "pod/"+pod, container+"="+image)
	}
	setImage(artifacts.PauseImage)
	release = sync.OnceFunc(func() { setImage(image) })
	c.T.Cleanup(release)
	return release
}

// holdKubeProxy keeps a kube-proxy that starts from reading Services, until release is called or the test ends. The
// running ones keep their watches.
func (c testCluster) holdKubeProxy(n *node) (release func()) {
	const role = "clusterrole/system:node-proxier"
	rules := c.MustKubectl("get", role, "-o", "jsonpath={.rules}")
	setRules := func(list string) {
		c.kubectlInCleanup("patch", role, "--type=merge", "-p", `{"rules": `+list+"}")
	}
	setRules("[]")
	release = sync.OnceFunc(func() {
		setRules(rules)
		_ = c.Kill(n.Name, "kube-proxy") // it may have exited; the restart only skips its backoff
	})
	c.T.Cleanup(release)
	return release
}

// checkAgentIsDown returns an error if a node runs its agent.
func (c testCluster) checkAgentIsDown(n *node) error {
	if hasGuest() && n == c.nodes[1] { // the host does not see a guest's processes
		states := c.MustKubectl("-n", "kith-system", "get", "pods", "-l", "app.kubernetes.io/name=kith",
			"--field-selector=spec.nodeName="+n.Name, "-o", "jsonpath={.items[0].status.containerStatuses[0].state}")
		if strings.Contains(states, `"running"`) {
			return fmt.Errorf("the agent of %s runs", n.Name)
		}
		return nil
	}
	pids, err := c.Processes(n.Name, "kith-agent")
	if len(pids) > 0 {
		return fmt.Errorf("the agent of %s runs", n.Name)
	}
	return err
}

// boot power-cycles a node, and returns a time between its two boots.
func (c testCluster) boot(n *node) time.Time {
	c.Must(c.PowerCycle(n.Name))
	booted := time.Now() // the kubelet needs seconds until it starts a container
	(&echo.Cluster{Cluster: c.Cluster}).EnableStrictRPFilter(n.Name)
	return booted
}

// remove deletes a Node and its pods, turns the node into a new machine that is off, and waits until the other agents
// have forgotten it.
func (c testCluster) remove(n *node) {
	c.Must(c.Wipe(n.Name))
	c.MustKubectl("delete", "node", n.Name)
	c.MustKubectl("delete", "pods", "--all-namespaces", "--field-selector=spec.nodeName="+n.Name, "--force")
	c.Await("the agents have forgotten "+n.Name, func() error {
		if status := readStatus(c.Cluster); !status.All(func(r fixture.AgentStatus) bool { return len(r.Peers) == len(c.nodes)-2 }) {
			return fmt.Errorf("got the problems %+v, and an agent with another number of peers", status.Problems)
		}
		return nil
	})
}

// readStatus returns the result of kith status, which may have problems.
func readStatus(c *fixture.Cluster) (status fixture.ClusterStatus) {
	out, err := c.KithOutput("status", "-o", "json")
	if json.Unmarshal([]byte(out), &status) != nil {
		c.T.Fatalf("kith status printed %q: %v", out, err)
	}
	return status
}

// join boots a node after remove, and returns its first pod, which sends to the IPs of the other nodes.
func (c testCluster) join(n *node) sender {
	c.boot(n)
	c.KubectlWithTimeout("wait", "--for=create", "node/"+n.Name)
	return c.startSender(n, podNetwork, c.otherNodeIPs(n))
}

// otherNodeIPs returns the destinations at the IPs of every node but from.
func (c testCluster) otherNodeIPs(from *node) (destinations []destination) {
	for _, to := range c.nodes {
		if to != from {
			destinations = append(destinations, to.nodeIPDestinations(from)...)
		}
	}
	return destinations
}

func (c testCluster) deletePods(names ...string) {
	c.kubectlInCleanup(append([]string{"-n", namespace, "delete", "pod", "--ignore-not-found"}, names...)...)
}

// kubectlInCleanup is like MustKubectl, but also works after the test's context has ended.
func (c testCluster) kubectlInCleanup(args ...string) {
	ctx, cancel := context.WithTimeout(context.Background(), fixture.WaitTimeout)
	defer cancel()
	_, err := c.Kubectl(ctx, args...)
	c.Must(err)
}
