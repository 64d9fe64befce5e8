//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/basics"
)

// domainTestPods adds a second server to tiersPods, and a headless Service that gives each server a DNS name.
// domainEgressRules allows only one of the two names.
const domainTestPods = tiersPods + `
---
apiVersion: v1
kind: Service
metadata: {name: allowed, namespace: tiers}
spec: {clusterIP: None, selector: {app: server}, ports: [{port: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: other, namespace: tiers}
spec: {clusterIP: None, selector: {app: other}, ports: [{port: 8080}]}
---
apiVersion: v1
kind: Pod
metadata: {name: other, namespace: tiers, labels: {app: other}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - {name: server, image: "` + artifacts.AgnhostImage + `", args: [netexec, --http-port=8080]}
`

const domainEgressRules = `egress:
  - {action: Accept, to: [{pods: {namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}}]}
  - {action: Accept, to: [{domainNames: [allowed.tiers.svc.cluster.local]}], protocols: [{tcp: {destinationPort: {number: 8080}}}]}
  - {action: Deny, to: [{networks: [0.0.0.0/0, "::/0"]}]}`

// TestDomainPolicyAllowsOnlyResolvedNames checks that a pod reaches an allowed domain name on the first attempt. The
// pod must not reach that name's IP before resolving the name, and must not reach any other name. The allowed and the
// denied name are checked again after an agent restart.
func TestDomainPolicyAllowsOnlyResolvedNames(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	t.Cleanup(func() {
		kubectl(context.Background(), t, "delete", "clusternetworkpolicies", "--all")
		discardNamespaces(t, "tiers")
	})
	applyYAML(ctx, t, tiersNamespaceYAML)
	waitServiceAccounts(ctx, t, "tiers")
	applyYAML(ctx, t, domainTestPods)
	for _, pod := range []string{"server", "other", "client"} {
		kubectlInTiers(ctx, t, "wait", "--for=condition=Ready", "pod/"+pod, "--timeout=600s")
	}
	address := kubectlInTiers(ctx, t, "get", "pod", "server", "-o", "jsonpath={.status.podIP}") + ":8080"
	const allowed, other = "allowed.tiers.svc.cluster.local.:8080", "other.tiers.svc.cluster.local.:8080"
	for _, name := range []string{allowed, other} {
		if !awaitReachability(ctx, t, "client", name, true) {
			t.Fatalf("%s is not reached without a policy", name)
		}
	}
	applyYAML(ctx, t, clusterPolicyYAML("names", "Admin", "client", domainEgressRules))
	kubectlInTiers(ctx, t, "wait", "--for=condition=Enforced", "clusternetworkpolicy/names", "--timeout=600s")
	if !awaitReachability(ctx, t, "client", address, false) {
		t.Error("the IP is reachable before the pod has resolved it")
	}
	// Connect once, with a timeout below the DNS retry interval, so that a lost DNS query fails the test. If the pod's
	// count of SYN retransmissions is unchanged, the first SYN passed, however slow the machine is.
	retransmits := synRetransmits(ctx, t, "client")
	if _, err := sharedCluster.Kubectl(ctx, "-n", "tiers", "exec", "client", "--", "/agnhost", "connect", allowed, "--timeout=4s"); err != nil {
		t.Errorf("the allowed name is not reached at once: %v", err)
	}
	if now := synRetransmits(ctx, t, "client"); now != retransmits {
		t.Errorf("the allowed name is not reached at the first attempt: %s SYNs were sent again, %s before", now, retransmits)
	}
	for to, want := range map[string]bool{address: true, other: false} {
		if !awaitReachability(ctx, t, "client", to, want) {
			t.Errorf("%s: got reachable %t, want the opposite", to, !want)
		}
	}
	t.Run("a record has the name", func(t *testing.T) { checkFlowRecordHasDomain(ctx, t) })
	t.Run("NodeLocal DNSCache", func(t *testing.T) { checkNodeLocalDNS(ctx, t) })
	for _, args := range [][]string{{"rollout", "restart", "daemonset/kith"}, {"rollout", "status", "daemonset/kith", "--timeout=600s"}} {
		if _, err := sharedCluster.Kubectl(ctx, append([]string{"-n", "kith-system"}, args...)...); err != nil {
			t.Fatal(err)
		}
	}
	for to, want := range map[string]bool{allowed: true, other: false} {
		if !awaitReachability(ctx, t, "client", to, want) {
			t.Errorf("after the agent restart, %s: got reachable %t, want the opposite", to, !want)
		}
	}
	t.Run("the next agent knows the name", func(t *testing.T) {
		awaitRecordWithDomain(ctx, t, fmt.Sprintf("%s:8080", sharedCluster.OutsideAddresses()[0]))
	})
}

// checkFlowRecordHasDomain checks that the flow record of an external connection has the name that the pod resolved,
// even if policy denies the connection.
func checkFlowRecordHasDomain(ctx context.Context, t *testing.T) {
	applyYAML(ctx, t, fmt.Sprintf(`
apiVersion: v1
kind: Service
metadata: {name: far, namespace: tiers}
spec: {clusterIP: None, ports: [{port: 8080}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: far, namespace: tiers, labels: {kubernetes.io/service-name: far}}
addressType: IPv4
ports: [{port: 8080}]
endpoints: [{addresses: [%s]}]
`, sharedCluster.OutsideAddresses()[0]))
	awaitRecordWithDomain(ctx, t, "far.tiers.svc.cluster.local.:8080")
}

// awaitRecordWithDomain connects to target until a flow record has the name of the Service far.
func awaitRecordWithDomain(ctx context.Context, t *testing.T, target string) {
	program, all := sharedCluster.CLI.Path, ""
	for until := time.Now().Add(time.Minute); time.Now().Before(until); time.Sleep(time.Second) {
		// Ignore the result: DNS may not know the name yet, and the policy denies the connection.
		_, _ = sharedCluster.Kubectl(ctx, "-n", "tiers", "exec", "client", "--", "/agnhost", "connect", target, "--timeout=1s")
		flows := exec.CommandContext(ctx, program, "flows", "--last", "0", "-n", "tiers", "-o", "json", basics.RequestTimeout)
		flows.Env = append(os.Environ(), "KUBECONFIG="+sharedCluster.Kubeconfig())
		out, err := flows.Output()
		if err != nil {
			t.Fatal(err)
		}
		if all = string(out); strings.Contains(all, `"domain":"far.tiers.svc.cluster.local"`) {
			return
		}
	}
	t.Errorf("no record has the name:\n%s", all)
}

// synRetransmits returns a pod's TCPSynRetrans counter.
func synRetransmits(ctx context.Context, t *testing.T, pod string) string {
	t.Helper()
	var names []string
	for line := range strings.Lines(kubectlInTiers(ctx, t, "exec", pod, "--", "cat", "/proc/net/netstat")) {
		words := strings.Fields(line)
		at := slices.Index(names, "TCPSynRetrans")
		switch {
		case len(words) == 0 || words[0] != "TcpExt:":
		case names == nil:
			names = words
		case at >= 0 && at < len(words):
			return words[at]
		}
	}
	t.Fatalf("%s does not count SYNs: %q", pod, names)
	return ""
}
