//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// TestAgentReportsConflictingFirewallAndRoutes adds firewall rules and routes that break the mesh to a node, as other
// software might. An agent must report each fault, and clear the problem once the fault is reverted.
func TestAgentReportsConflictingFirewallAndRoutes(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	node, remote := sharedCluster.Members[1].Name, podCIDROf(ctx, t, sharedCluster.Members[0].Name)
	ip := "ip -4"
	if remote.Addr().Is6() {
		ip = "ip -6"
	}
	wide, narrow := netip.PrefixFrom(remote.Addr(), remote.Bits()-4).Masked(), netip.PrefixFrom(remote.Addr(), remote.Bits()+2)
	for _, fault := range []struct{ name, inject, undo, want string }{
		{
			"blocked gossip port",
			"nft 'add table inet old; add chain inet old in { type filter hook input priority 0; }; add rule inet old in meta l4proto { tcp, udp } th dport 7950 drop'",
			"nft delete table inet old", "node " + node + ": gossip port",
		},
		{
			"VPN table",
			fmt.Sprintf("ip link add vpn0 up type bridge; %[1]s rule add pref 5270 table 52; %[1]s route add %s dev vpn0 table 52", ip, wide),
			"ip link del vpn0; " + ip + " rule del pref 5270", `dev vpn0" in table 52 (ip rule 5270)`,
		},
		{
			"leftover route", fmt.Sprintf("ip link add old0 up type bridge; ip route add %s dev old0", narrow),
			"ip link del old0", `dev old0" in table main`,
		},
	} {
		t.Run(fault.name, func(t *testing.T) {
			defer func() {
				if _, err := sharedCluster.ExecOutput(node, "sh", "-c", fault.undo); err != nil {
					t.Fatal(err)
				}
				awaitAgentStatuses(ctx, t, "the problem is cleared", func(all []fixture.AgentStatus) bool {
					return countNodesWithProblem(all, fault.want) == 0 && allAliveAndReady(all)
				})
			}()
			if _, err := sharedCluster.ExecOutput(node, "sh", "-ec", fault.inject); err != nil {
				t.Fatal(err)
			}
			start := time.Now()
			awaitAgentStatuses(ctx, t, "an agent reports "+fault.want, func(all []fixture.AgentStatus) bool { return countNodesWithProblem(all, fault.want) > 0 })
			t.Logf("reported after %s", time.Since(start).Round(100*time.Millisecond))
		})
	}
}

// TestClonedNodeWithoutInternalIPJoinsMesh starts an agent as on a new cloud VM: its disk is a copy of another node's,
// and the cloud controller has not set the Node's addresses yet.
func TestClonedNodeWithoutInternalIPJoinsMesh(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	original, clone := sharedCluster.Members[0].Name, sharedCluster.Members[1].Name
	withholdInternalIP(ctx, t, clone)
	copied := map[string]string{}
	for _, name := range []string{"signing.key", "wireguard.keys", "claim", "mesh"} {
		content, err := os.ReadFile(agentStateFilePath(t, original, name))
		if err == nil {
			err = os.WriteFile(agentStateFilePath(t, clone, name), content, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
		copied[name] = string(content)
	}
	kubectl(ctx, t, "-n", "kith-system", "delete", "pod", "-l", "app.kubernetes.io/name=kith", "--field-selector=spec.nodeName="+clone)
	// A real clone would register a new Node. This test reuses an existing Node, for which the other agents remember
	// the old signing key, so the new key must be accepted.
	awaitAgentStatuses(ctx, t, "the clone publishes a signing key", func(all []fixture.AgentStatus) bool { return othersAwaitAcceptance(all, clone) })
	// Accept the key by patching the Secret. `kith mesh accept` needs pods/exec, which does not work on a Node without
	// addresses.
	acceptance := kubectl(ctx, t, "get", "node", clone, "-o", `jsonpath={.metadata.uid} {.metadata.annotations.kith\.network/signing-public-key}`)
	kubectl(ctx, t, "-n", "kith-system", "patch", "secret", "kith-gossip", "-p", fmt.Sprintf(`{"stringData":{"node.%s":%q}}`, clone, acceptance))
	for name, content := range copied {
		if now, _ := os.ReadFile(agentStateFilePath(t, clone, name)); string(now) == content {
			t.Fatalf("the clone still has the %s of %s", name, original)
		}
	}
	meshAddress := podCIDROf(ctx, t, clone).Addr().Next().String()
	awaitAgentStatuses(ctx, t, "the tunnel to the clone works", func(all []fixture.AgentStatus) bool {
		_, err := sharedCluster.ExecOutput(original, "ping", "-c1", "-W1", meshAddress)
		return err == nil && allAliveAndReady(all)
	})
	if hasInternalIP(ctx, t, clone) {
		t.Error("the Node regained its InternalIP too early")
	}
}

// withholdInternalIP removes a Node's addresses, and keeps its kubelet from restoring them until the test ends.
func withholdInternalIP(ctx context.Context, t *testing.T, node string) {
	t.Helper()
	addresses := kubectl(ctx, t, "get", "node", node, "-o", "jsonpath={.status.addresses}")
	set := func(addresses string, flags ...string) error {
		patch := `{"status":{"addresses":` + addresses + `}}`
		_, err := sharedCluster.Kubectl(context.Background(), append([]string{"patch", "node", node, "--subresource=status", "--type=merge", "-p", patch}, flags...)...)
		return err
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
		defer cancel()
		kubectl(ctx, t, "delete", "validatingadmissionpolicybinding,validatingadmissionpolicy", "no-internal-ip")
		awaitAgentStatuses(ctx, t, "the addresses are restored", func([]fixture.AgentStatus) bool { return set(addresses) == nil })
		awaitAgentPods(ctx, t)
	})
	applyYAML(ctx, t, fmt.Sprintf(`apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: no-internal-ip}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [nodes/status], resourceNames: [%s]}]
  validations: [{expression: "!has(object.status.addresses)"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: no-internal-ip}
spec: {policyName: no-internal-ip, validationActions: [Deny]}
`, node))
	awaitAgentStatuses(ctx, t, "the policy is enforced", func([]fixture.AgentStatus) bool { return set(addresses, "--dry-run=server") != nil })
	if err := set("null"); err != nil {
		t.Fatal(err)
	}
}

func hasInternalIP(ctx context.Context, t *testing.T, node string) bool {
	t.Helper()
	return strings.Contains(kubectl(ctx, t, "get", "node", node, "-o", "jsonpath={.status.addresses}"), "InternalIP")
}

func agentStateFilePath(t *testing.T, node, name string) string {
	t.Helper()
	root, err := sharedCluster.NodeRootDir(node)
	if err != nil {
		t.Fatal(err)
	}
	return filepath.Join(root, "var/lib/kith", name)
}

func podCIDROf(ctx context.Context, t *testing.T, node string) netip.Prefix {
	t.Helper()
	return netip.MustParsePrefix(kubectl(ctx, t, "get", "node", node, "-o", "jsonpath={.spec.podCIDR}"))
}
