//go:build e2e

package e2e

import (
	"context"
	"strings"
	"testing"
	"time"
)

const (
	noToolsNamespace = "toolless"
	// movedCNIPath is where the real kith-cni is moved while a wrapper script runs it with an empty PATH.
	movedCNIPath     = "/opt/cni/bin/.kith-cni.aside"
	emptyPathWrapper = "#!/bin/sh\nPATH=/nonexistent exec " + movedCNIPath + "\n"
)

// TestOnlyHostPortPodsRequireFirewallTools checks that an ordinary pod starts and stops on a node without nft and
// iptables. A pod with a hostPort must not start, its events must name the missing tools, and it must leave no
// interface or route behind.
func TestOnlyHostPortPodsRequireFirewallTools(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	node := sharedCluster.Members[1].Name
	applyYAML(ctx, t, "apiVersion: v1\nkind: Namespace\nmetadata: {name: "+noToolsNamespace+"}\n")
	t.Cleanup(func() { discardNamespaces(t, noToolsNamespace) })
	waitServiceAccounts(ctx, t, noToolsNamespace)
	sharedCluster.For(t).AwaitTerminatingNamespaces()
	before := linksAndPodRoutes(t, node)
	runOnNode(t, node, "sh", "-c", "mv /opt/cni/bin/kith-cni "+movedCNIPath+" && printf '%s' \"$1\" > /opt/cni/bin/kith-cni && chmod 755 /opt/cni/bin/kith-cni",
		"sh", emptyPathWrapper)
	t.Cleanup(func() { runOnNode(t, node, "mv", movedCNIPath, "/opt/cni/bin/kith-cni") })

	port := strings.Replace(agnhostPod(noToolsNamespace, "port", node), "args: [netexec,", "ports: [{containerPort: 8080, hostPort: 18099}], args: [netexec,", 1)
	applyYAML(ctx, t, agnhostPod(noToolsNamespace, "plain", node)+port)
	kubectl(ctx, t, "-n", noToolsNamespace, "wait", "--for=condition=Ready", "pod/plain", "--timeout=600s")
	for _, want := range []string{"cannot set up the pod's host ports", "install nftables or iptables on the node, or remove hostPort from the pod"} {
		awaitEvent(ctx, t, "port", want)
	}
	kubectl(ctx, t, "-n", noToolsNamespace, "delete", "pod", "port", "plain", "--timeout=600s")
	if after := linksAndPodRoutes(t, node); after != before {
		t.Errorf("attachments before:\n%s\nand after:\n%s", before, after)
	}
}

// awaitEvent waits until an event of the pod contains the text want.
func awaitEvent(ctx context.Context, t *testing.T, pod, want string) {
	t.Helper()
	for {
		events := kubectl(ctx, t, "-n", noToolsNamespace, "get", "events", "--field-selector=involvedObject.name="+pod, "-o", "jsonpath={.items[*].message}")
		if strings.Contains(events, want) {
			return
		}
		select {
		case <-ctx.Done():
			t.Fatalf("no event contains %q: %s", want, events)
		case <-time.After(200 * time.Millisecond):
		}
	}
}

// linksAndPodRoutes lists a node's network interfaces and its routes to pods.
func linksAndPodRoutes(t *testing.T, node string) string {
	t.Helper()
	return runOnNode(t, node, "sh", "-c", "ls /sys/class/net; ip route show | grep 'dev kith-'; true")
}
