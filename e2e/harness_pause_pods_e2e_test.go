//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"regexp"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/reach"
	"github.com/kithnet/kith/e2e/window"
)

func namespaceYAML(name, labels string) string {
	return fmt.Sprintf("---\napiVersion: v1\nkind: Namespace\nmetadata: {name: %s, labels: %s}\n", name, labels)
}

// pausePodYAML returns the manifest of a pause pod, which provides only a network namespace. The pod runs on the node
// with the index nodeIndex, modulo the number of nodes.
func pausePodYAML(ns, name, labels string, nodeIndex int, ports string) string {
	return fmt.Sprintf(`---
apiVersion: v1
kind: Pod
metadata: {name: %s, namespace: %s, labels: %s}
spec:
  nodeName: %s
  terminationGracePeriodSeconds: 0
  containers: [{name: pause, image: %q, ports: %s}]
`, name, ns, labels, sharedCluster.Members[nodeIndex%len(sharedCluster.Members)].Name, artifacts.PauseImage, ports)
}

// applyPods creates the namespaces in manifests, waits for their service accounts, and then creates the pods.
func applyPods(ctx context.Context, t *testing.T, manifests string, namespaces []string) {
	t.Helper()
	applyYAML(ctx, t, regexp.MustCompile(`(?s)---\napiVersion: v1\nkind: Pod.*?\n  containers: .*?\n`).ReplaceAllString(manifests, ""))
	waitServiceAccounts(ctx, t, namespaces...)
	applyYAML(ctx, t, manifests)
}

// watchPodNetns returns an index, by IP, of the network namespaces of all pods that start from now on.
func watchPodNetns(ctx context.Context, t *testing.T) *podNetnsIndex {
	t.Helper()
	known := &podNetnsIndex{byAddress: map[netip.Addr]*window.Endpoint{}}
	for _, n := range sharedCluster.Members {
		root, err := sharedCluster.NodeRootDir(n.Name)
		if err == nil {
			err = window.WatchPods(ctx, window.WatchedNode{Node: n.Name, Root: root, Family: primaryFamily()}, known.add)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() {
		known.mu.Lock()
		defer known.mu.Unlock()
		for _, e := range known.byAddress {
			_ = e.Close() // ignore the error: the namespace handle is already closed if its pod was deleted
		}
	})
	return known
}

// serveInNamespaces waits for all pods in the Kubernetes namespaces, and starts servers in them.
func (i *podNetnsIndex) serveInNamespaces(ctx context.Context, t *testing.T, namespaces []string, ports []reach.Port) (all []reach.Pod) {
	t.Helper()
	for _, ns := range namespaces {
		kubectl(ctx, t, "-n", ns, "wait", "--for=condition=Ready", "pod", "--all", "--timeout=600s")
		for line := range strings.Lines(kubectl(ctx, t, "-n", ns, "get", "pods", "-o", `jsonpath={range .items[*]}{.metadata.name} {.status.podIP}{"\n"}{end}`)) {
			name, ip, _ := strings.Cut(strings.TrimSpace(line), " ")
			all = append(all, i.serveInPod(ctx, t, ns+"/"+name, ip, ports))
		}
	}
	return all
}

// serveInPod starts servers on the given ports in a pod's network namespace.
func (i *podNetnsIndex) serveInPod(ctx context.Context, t *testing.T, name, ip string, ports []reach.Port) reach.Pod {
	t.Helper()
	end := i.lookup(netip.MustParseAddr(ip))
	if end == nil {
		t.Fatalf("the pod %s was not seen to start", name)
	}
	if err := reach.Serve(ctx, end, ports); err != nil {
		t.Fatal(err)
	}
	return reach.Pod{Endpoint: end, Name: name}
}
