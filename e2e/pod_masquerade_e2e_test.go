//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"
)

const masqueradeNamespace = "masquerade"

// TestPodsReachNodesWithMasqueradeDisabled checks that pods still reach other nodes and the API server when
// masquerading is disabled, either globally or for a CIDR that contains the nodes. Kith must handle this case
// specially, because nodes drop packets with a pod source IP that arrive over the underlay.
func TestPodsReachNodesWithMasqueradeDisabled(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	config := kubectl(ctx, t, "-n", "kith-system", "get", "configmap", "kith", "-o", `jsonpath={.data.kith\.yaml}`)
	t.Cleanup(func() {
		reconfigureAgents(context.Background(), t, config)
		discardNamespaces(t, masqueradeNamespace)
	})
	applyYAML(ctx, t, "apiVersion: v1\nkind: Namespace\nmetadata: {name: "+masqueradeNamespace+"}\n")
	waitServiceAccounts(ctx, t, masqueradeNamespace)
	applyYAML(ctx, t, agnhostPod(masqueradeNamespace, "shown", sharedCluster.Members[1].Name))
	kubectl(ctx, t, "-n", masqueradeNamespace, "wait", "--for=condition=Ready", "pod/shown", "--timeout=600s")
	var nodes []string
	for _, a := range sharedCluster.Members[0].Addresses {
		nodes = append(nodes, fmt.Sprintf("%q", a.String()+map[bool]string{true: "/32", false: "/128"}[a.Is4()]))
	}
	for name, setting := range map[string]string{
		"Everywhere":  "masquerade: false",
		"ANodesRange": "nonMasqueradeCIDRs: [" + strings.Join(nodes, ", ") + "]",
	} {
		t.Run(name, func(t *testing.T) {
			reconfigureAgents(ctx, t, config+"\n"+setting+"\n")
			if shown := awaitNoMasqueradeSet(ctx, t); !strings.Contains(shown, "elements") {
				t.Fatalf("the agent runs without the setting: %s", shown)
			}
			for _, a := range sharedCluster.Members[0].Addresses {
				awaitTestPodConnects(ctx, t, net.JoinHostPort(a.String(), "10250"))
			}
			awaitTestPodConnects(ctx, t, "kubernetes.default:443")
		})
	}
}

// awaitNoMasqueradeSet waits until the set nomasquerade4 on the test pod's node has elements, and returns its listing.
func awaitNoMasqueradeSet(ctx context.Context, t *testing.T) (set string) {
	t.Helper()
	var err error
	for end := time.Now().Add(waitTimeout); time.Now().Before(end) && !strings.Contains(set, "elements"); time.Sleep(100 * time.Millisecond) {
		netns := "--net=/run/netns/" + sharedCluster.Members[1].Name
		if set, err = commandOutput(ctx, "nsenter", netns, "nft", "list", "set", "inet", "kith", "nomasquerade4"); err != nil {
			t.Log(err)
		}
	}
	return set
}

// awaitTestPodConnects waits until the pod "shown" connects to the given address.
func awaitTestPodConnects(ctx context.Context, t *testing.T, to string) {
	t.Helper()
	var out string
	var err error
	for end := time.Now().Add(waitTimeout); time.Now().Before(end); {
		if out, err = sharedCluster.Kubectl(ctx, "-n", masqueradeNamespace, "exec", "shown", "--", "/agnhost", "connect", "--timeout=5s", to); err == nil {
			return
		}
	}
	t.Errorf("a pod does not reach %s: %s %v", to, out, err)
}
