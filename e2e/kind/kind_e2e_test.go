//go:build e2e

package kind_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/basics"
	lab "github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/kind"
	"github.com/kithnet/kith/e2e/node"
)

const (
	clusterName = kind.TestClusterName
	podSubnet   = "192.168.0.0/16"
	// podMTU is the nodes' MTU of 65535, less WireGuard's overhead over IPv4.
	podMTU = 65535 - 60
)

// TestQuickStartWorksOnKind installs Kith on a dual-stack kind cluster with the README's commands, follows the first
// guides, and checks basic pod networking.
func TestQuickStartWorksOnKind(t *testing.T) {
	ctx := t.Context()
	builder := prepare(t)
	sysctls, err := node.ReadKubeletSysctls()
	fixture.Must(t, err)
	image, err := builder.BuildKithImage(ctx)
	if err != nil {
		t.Fatal(err)
	}
	deploy := filepath.Join(filepath.Dir(builder.Module), "deploy")
	cluster, err := kind.Up(ctx, builder, clusterName, withCustomPodSubnet(t, filepath.Join(deploy, "kind", "dual-stack.yaml")))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			saveClusterState(t, cluster, filepath.Join(filepath.Dir(builder.Module), "build", "logs", "kind-cluster.log"))
		}
	})
	checkSealed(t, cluster)
	checkHostSysctls(t, sysctls)
	checkStrictReversePathFilter(t, cluster)
	followGuides(t, cluster)
	t.Run("KubeProxyUsesIPTables", func(t *testing.T) { checkProxyMode(t, cluster) })
	t.Run("FullSizePacketsPass", func(t *testing.T) { checkFullSizePackets(t, cluster) })
	t.Run("ResolverFollowsPolicy", func(t *testing.T) { checkResolver(t, cluster) })
	t.Run("Basics", func(t *testing.T) {
		fixture.SkipUnlessFull(t, "repeats TestDefaultDenyClosesOwnNode and TestBasicPodNetworkingWorks on kind")
		basics.CheckOwnNodeDenied(t, cluster, clusterName+"-worker")
		basics.Run(t, cluster, filepath.Join(filepath.Dir(image), "image", "kith"))
	})
}

// TestKubeadmAcceptsConfigForOlderNodeImage covers node images below Kubernetes 1.36, for which kind writes kubeadm's
// v1beta3. Its one node claims such a version. Its kubeadm validates the file that kind wrote, and then fails, so that
// no cluster starts.
func TestKubeadmAcceptsConfigForOlderNodeImage(t *testing.T) {
	fixture.SkipUnlessFull(t, "starts the engine a second time")
	builder := prepare(t)
	dir := t.TempDir()
	for name, text := range map[string]string{
		"version": "v1.35.0\n",
		"kubeadm": `#!/bin/sh
/usr/bin/kubeadm config validate --config /kind/kubeadm.conf && echo "accepted $(grep -o -m 1 'v1beta.' /kind/kubeadm.conf)"
exit 1
`,
		"config.yaml": fmt.Sprintf(`kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
nodes:
- role: control-plane
  extraMounts:
  - {hostPath: %[1]s/version, containerPath: /kind/version}
  - {hostPath: %[1]s/kubeadm, containerPath: /usr/local/bin/kubeadm}
`, dir),
	} {
		fixture.Must(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o700))
	}
	const want = "accepted v1beta3"
	_, err := kind.Up(t.Context(), builder, clusterName, filepath.Join(dir, "config.yaml"))
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("want %q in kind's output, got: %v", want, err)
	}
}

// prepare returns a builder. It deletes the test's cluster when the test ends, and any that a killed test left behind.
func prepare(t *testing.T) *artifacts.Builder {
	if os.Geteuid() != 0 {
		t.Fatal("this test makes namespaces and mounts: run it as root")
	}
	builder, err := artifacts.New(os.Stderr)
	fixture.Must(t, err)
	// Without the lock, a second run of this package would delete the first run's cluster.
	lock, err := lab.LockName(t.Context(), kind.TestLockDir, clusterName, os.Stderr)
	fixture.Must(t, err)
	t.Cleanup(func() { lock.Close() })
	down := func() {
		if err := kind.Down(context.Background(), builder, clusterName); err != nil {
			t.Errorf("take the cluster down: %v", err)
		}
	}
	down()
	t.Cleanup(down)
	return builder
}

// withCustomPodSubnet returns a copy of a kind configuration with pods in podSubnet, as in many kubeadm guides.
// The clusters of package cluster cover kind's default subnets.
func withCustomPodSubnet(t *testing.T, config string) string {
	text, err := os.ReadFile(config)
	before, after, found := strings.Cut(string(text), "networking:\n")
	if !found {
		t.Fatalf("%s has no networking section (%v)", config, err)
	}
	edited := filepath.Join(t.TempDir(), "config.yaml")
	if err := os.WriteFile(edited, []byte(before+"networking:\n  podSubnet: "+podSubnet+",fd00:192:168::/56\n"+after), 0o600); err != nil {
		t.Fatal(err)
	}
	return edited
}

// checkSealed checks that the engine's network namespace routes only to its own links, and not through the host.
func checkSealed(t *testing.T, cluster *kind.Cluster) {
	routes, err := cluster.Shell(t.Context(), "", "docker run --rm --network host --entrypoint sh "+artifacts.AgnhostImage+" -ec 'ip -4 route; ip -6 route'")
	if err != nil || routes == "" || strings.Contains(routes, " via ") {
		t.Fatalf("want only directly connected routes in the engine's namespace, got (%v):\n%s", err, routes)
	}
}

func checkHostSysctls(t *testing.T, before map[string]string) {
	after, err := node.ReadKubeletSysctls()
	fixture.Must(t, err)
	if diff := cmp.Diff(before, after); diff != "" {
		t.Errorf("the nodes changed the host's sysctls (-want +got):\n%s", diff)
	}
}

// checkStrictReversePathFilter checks that a node starts with the settings of kind's official image.
func checkStrictReversePathFilter(t *testing.T, cluster *kind.Cluster) {
	for _, scope := range []string{"all", "default"} {
		got, err := cluster.Exec(t.Context(), clusterName+"-worker", "cat", "/proc/sys/net/ipv4/conf/"+scope+"/rp_filter")
		fixture.Must(t, err)
		if strings.TrimSpace(got) != "1" {
			t.Errorf("net.ipv4.conf.%s.rp_filter: got %q, want 1", scope, got)
		}
	}
}

// checkProxyMode checks that kube-proxy wrote iptables rules for Services, as it does by default in the quick start.
func checkProxyMode(t *testing.T, cluster *kind.Cluster) {
	for _, save := range []string{"iptables-save", "ip6tables-save"} {
		rules, err := cluster.Exec(t.Context(), clusterName+"-worker", save, "-t", "nat")
		fixture.Must(t, err)
		if !strings.Contains(rules, "-A KUBE-SERVICES ") {
			t.Errorf("%s: want rules in the chain KUBE-SERVICES, got:\n%s", save, rules)
		}
	}
}

// checkFullSizePackets sends unfragmented packets of podMTU bytes between pods on two nodes, in both IP families. It
// runs the node's ping in the pod's network namespace, because busybox's ping cannot forbid fragmentation.
func checkFullSizePackets(t *testing.T, cluster *kind.Cluster) {
	ctx := t.Context()
	kubectl := func(args ...string) string {
		out, err := cluster.Kubectl(ctx, append([]string{"--namespace=kube-public"}, args...)...)
		fixture.Must(t, err)
		return out
	}
	for _, name := range []string{"worker", "worker2"} {
		placement := fmt.Sprintf(`--overrides={"spec": {"nodeName": "%s-%s"}}`, clusterName, name)
		kubectl("run", name, "--image="+artifacts.BusyboxImage, placement, "--", "sleep", "86400")
	}
	kubectl("wait", "--for=condition=Ready", "pod", "--all", "--timeout=600s")
	ips := kubectl("get", "pod", "worker2", "--output=jsonpath={.status.podIPs[*].ip}")
	ipv4, ipv6, _ := strings.Cut(ips, " ")
	for ip, headerBytes := range map[string]int{ipv4: 20 + 8, ipv6: 40 + 8} {
		ping := fmt.Sprintf(`nsenter --net --target "$(pgrep -fx 'sleep 86400')" ping -M do -c 1 -w 60 -s %d %s`, podMTU-headerBytes, ip)
		if _, err := cluster.Exec(ctx, clusterName+"-worker", "sh", "-c", ping); err != nil {
			t.Error(err)
		}
	}
}

// checkResolver checks that a pod with CoreDNS's resolv.conf gets answers from Docker's resolver only if a rule allows the
// address that the pod dials.
func checkResolver(t *testing.T, cluster *kind.Cluster) {
	kubectl := func(args ...string) (string, error) {
		return cluster.Kubectl(t.Context(), append([]string{"--namespace=kube-public"}, args...)...)
	}
	const policy = `{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: resolver, namespace: kube-public},
  spec: {podSelector: {matchLabels: {run: resolver}}, policyTypes: [Egress], egress: [%s]}}`
	fixture.Must(t, cluster.Apply(t.Context(), fmt.Sprintf(policy, "")))
	_, err := kubectl("run", "resolver", "--image="+artifacts.BusyboxImage, `--overrides={"spec": {"dnsPolicy": "Default"}}`, "--", "sleep", "86401")
	fixture.Must(t, err)
	_, err = kubectl("wait", "--for=condition=Ready", "pod/resolver", "--timeout=600s")
	fixture.Must(t, err)
	resolve := func() error {
		_, err := kubectl("exec", "resolver", "--", "timeout", "3", "busybox", "nslookup", "-type=a", clusterName+"-worker")
		return err
	}
	if resolve() == nil {
		t.Error("got an answer under a default deny")
	}
	server, err := kubectl("exec", "resolver", "--", "busybox", "awk", "/^nameserver/ {print $2}", "/etc/resolv.conf")
	fixture.Must(t, err)
	rule := fmt.Sprintf("{to: [{ipBlock: {cidr: %s/32}}], ports: [{port: 53, protocol: UDP}]}", strings.TrimSpace(server))
	fixture.Must(t, cluster.Apply(t.Context(), fmt.Sprintf(policy, rule)))
	fixture.Poller{Timeout: fixture.WaitTimeout, Interval: time.Second}.Require(t, resolve)
}

// saveClusterState writes the cluster's state to a file rather than to the log, so that the test's output ends with the
// failed assertion.
func saveClusterState(t *testing.T, cluster *kind.Cluster, file string) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var text []byte
	for _, args := range [][]string{
		{"get", "nodes,pods,events", "--all-namespaces", "--output=wide"},
		{"-n", "kith-system", "describe", "pods"},
		{"-n", "kith-system", "logs", "daemonset/kith", "--all-containers", "--all-pods", "--prefix", "--tail=200"},
	} {
		out, err := cluster.Kubectl(ctx, args...)
		text = fmt.Appendf(text, "kubectl %v (%v)\n%s\n", args, err, out)
	}
	t.Logf("the cluster's state is in %s (%v)", file, errors.Join(os.MkdirAll(filepath.Dir(file), 0o755), os.WriteFile(file, text, 0o644)))
}
