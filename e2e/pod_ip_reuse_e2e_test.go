//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// allocateManyIPs prints the journal's record of more allocations than a node has IPv4 addresses. Each ADD fails,
// because its sandbox does not exist. The pause keeps the rate within what real pods reach.
const allocateManyIPs = `for i in $(seq 260); do
	echo '{"cniVersion": "1.0.0", "name": "kith", "type": "kith-cni"}' |
		CNI_COMMAND=ADD CNI_CONTAINERID=stranger CNI_IFNAME=eth0 CNI_NETNS=/run/netns/missing CNI_PATH=/opt/cni/bin \
		CNI_ARGS="K8S_POD_NAMESPACE=default;K8S_POD_NAME=stranger-$$-$i" /opt/cni/bin/kith-cni | grep -q CNI_NETNS
	grep '"op":"put".*"stranger"' /var/lib/kith/ipam/addresses | tail -n 1
	sleep 0.1
done`

const blockAPIServerRules = `table inet no_api { chain requests { type filter hook output priority 0; tcp dport 6443 drop; }; }`

// TestIPIsNotReusedWhileAnAgentIsStoppedOrUnsynced deletes a pod while another node's agent is stopped. That agent then
// restarts without the API server, so it answers gossip and probes, but keeps its rules.
func TestIPIsNotReusedWhileAnAgentIsStoppedOrUnsynced(t *testing.T) {
	fixture.SkipUnlessFull(t, "passes through all IPs of a node three times")
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	const namespace = "ip-reuse"
	owner, silent := sharedCluster.Members[1].Name, sharedCluster.Members[2].Name
	applyPods(ctx, t, namespaceYAML(namespace, "{}")+pausePodYAML(namespace, "trusted", "{}", 1, "[]"), []string{namespace})
	defer discardNamespaces(t, namespace)
	kubectl(ctx, t, "-n", namespace, "wait", "--for=condition=Ready", "pod/trusted", "--timeout=300s")
	ip := kubectl(ctx, t, "-n", namespace, "get", "pod", "trusted", "-o", "jsonpath={.status.podIP}")
	isReused := func() bool { return strings.Contains(runOnNode(t, owner, "sh", "-ec", allocateManyIPs), `"`+ip+`"`) }

	runOnNode(t, silent, "nft", blockAPIServerRules)
	reconnect := func() { _, _ = sharedCluster.ExecOutput(silent, "nft", "delete table inet no_api") }
	defer reconnect()
	pids, err := sharedCluster.Processes(silent, "kith-agent")
	if err != nil || len(pids) == 0 {
		t.Fatalf("got the agents %v and the error %v, want one agent", pids, err)
	}
	stopped := time.Now()
	fixture.Must(t, unix.Kill(pids[0], unix.SIGSTOP))
	kubectl(ctx, t, "-n", namespace, "delete", "pod", "trusted")
	fixture.Poller{Timeout: waitTimeout, Interval: time.Second}.Await(t, "the pod's IP is freed", func() error {
		if route := runOnNode(t, owner, "sh", "-c", "ip -4 route; ip -6 route"); strings.Contains(route, ip+" dev kith-") {
			return fmt.Errorf("got the routes %s", route)
		}
		return nil
	})
	if isReused() {
		t.Errorf("stopped agent: got %s for another pod, want other IPs", ip)
	}

	if now, _ := sharedCluster.Processes(silent, "kith-agent"); slices.Contains(now, pids[0]) { // unless its liveness probe has ended it
		fixture.Must(t, unix.Kill(pids[0], unix.SIGKILL))
	}
	awaitAgentStatuses(ctx, t, "a new agent has joined the mesh", func(all []fixture.AgentStatus) bool {
		return all[2].Started.After(stopped) && allMembersAlive(all[2]) && allMembersAlive(all[1])
	})
	if isReused() {
		t.Errorf("unsynced agent: got %s for another pod, want other IPs", ip)
	}

	reconnect()
	awaitAgentStatuses(ctx, t, "all agents are ready", allAliveAndReady)
	kubectl(ctx, t, "wait", "--for=condition=Ready", "nodes", "--all", "--timeout=300s")
	awaitAgentPods(ctx, t)
	if !isReused() {
		t.Errorf("synced agent: got only other IPs, want %s again", ip)
	}
}
