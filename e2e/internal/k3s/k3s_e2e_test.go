//go:build e2e

package k3s

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/node"
)

// k3sCluster is a cluster of the k3s profile, with the two configurations of docs/install/k3s.md.
type k3sCluster struct {
	*fixture.Cluster
	// defaultDirsConfig and k3sDirsConfig are paths of files for --config.
	defaultDirsConfig, k3sDirsConfig string
}

func newK3sCluster(t *testing.T) k3sCluster {
	t.Helper()
	var configs []string
	for _, block := range fixture.ReadPage(t, "docs/install/k3s.md").Blocks("yaml") {
		if config, isValues := strings.CutPrefix(block, "config:\n"); isValues {
			configs = append(configs, config)
		}
	}
	if len(configs) != 2 {
		t.Fatalf("k3s.md has %d blocks of values, want 2", len(configs))
	}
	c := fixture.StartForInstaller(t, cluster.Spec{Name: "k3s", Nodes: 2, Profile: cluster.K3s})
	return k3sCluster{c, fixture.WriteTempFile(t, configs[0]), fixture.WriteTempFile(t, configs[1])}
}

// step runs a subtest on the cluster, and reports whether it passed.
func (c k3sCluster) step(name string, run func(k3sCluster)) bool {
	return c.Step(name, func(sub *fixture.Cluster) {
		run(k3sCluster{sub, c.defaultDirsConfig, c.k3sDirsConfig})
	})
}

// TestKithInstallsOnK3sProfile follows docs/install/k3s.md on nodes that have k3s's traits. It installs Kith with the
// CNI directories of a containerd template, removes it, and installs it again with the default directories.
func TestKithInstallsOnK3sProfile(t *testing.T) {
	c := newK3sCluster(t)
	if !c.step("ProfileHasTraitsOfK3s", k3sCluster.checkProfile) {
		return
	}
	c.step("PreflightPasses", func(c k3sCluster) { c.CheckPreflight(0, nil, "--config", c.defaultDirsConfig) })
	c.step("PreflightFindsPolicyController", k3sCluster.checkPolicyController)
	c.editContainerdConfig(`printf "[plugins.'io.containerd.cri.v1.runtime'.cni]\nbin_dirs = ['%s']\nconf_dir = '%s'\n" ` +
		cluster.K3sDataDir + "/data/cni " + cluster.K3sDataDir + "/agent/etc/cni/net.d >>")
	c.step("PreflightIgnoresDockersContainerd", k3sCluster.checkBesideDocker)
	c.RunKith(0, "install", "--image", c.Image, "--config", c.k3sDirsConfig)
	c.awaitServiceLB()
	c.step("UnusedPluginDaemonSetAllowsUpgrade", k3sCluster.checkUnusedDaemonSet)
	c.step("CleanupRemovesHostPorts", k3sCluster.checkCleanup)
	c.step("CleanupCanBeRepeated", func(c k3sCluster) {
		c.RunKith(0, "uninstall", "--cleanup", "--yes", "--image", c.Image)
		c.checkNoK3sLeftovers()
	})
	c.editContainerdConfig(`sed -i "/runtime'.cni]/,\$d"`)
	c.step("ReinstallPassesPreflight", func(c k3sCluster) {
		c.CheckPreflight(0, []fixture.ExpectedProblem{{Code: "PodsNotAttached", Node: c.NodeName(0), Detail: "svclb-traefik"}}, "--config", c.defaultDirsConfig)
		// Do not wait, because the runtime cannot remove a sandbox until there is a CNI plugin again.
		c.MustKubectl("-n", "kube-system", "delete", "pods", "--all", "--grace-period=1", "--wait=false")
		c.RunKith(0, "install", "--image", c.Image, "--config", c.defaultDirsConfig)
		c.awaitServiceLB()
		c.RunKith(0, "test")
	})
}

func (c k3sCluster) checkProfile() {
	for i := range c.Members {
		titles := c.RunOnNode(i, `for p in /proc/[0-9]*; do tr '\0' '\n' < $p/cmdline | head -1; done 2>/dev/null`)
		if !strings.Contains(titles, "\ncontainerd \n") || regexp.MustCompile(`(?m)(kubelet|kube-proxy|containerd)$`).MatchString(titles) {
			c.T.Errorf("got the process titles %q, want \"containerd \" and no kubelet or kube-proxy", titles)
		}
		if got := c.RunOnNode(i, "command -v iptables || true"); got != "" {
			c.T.Errorf("the node's PATH has %s, want no iptables", got)
		}
		c.awaitOnNode(i, cluster.K3sToolDir+"/iptables-save | grep -q KUBE-SVC-")
	}
	fixture.CheckContains(c.T, c.MustKubectl("get", "node", c.NodeName(0), "-o", "yaml"), "+k3s1", "k3s.io/node-args", "podCIDR: 10.42.")
}

func (c k3sCluster) awaitOnNode(i int, script string) {
	c.T.Helper()
	fixture.Eventually(c.T, func() error {
		_, err := c.ExecOutput(c.NodeName(i), "sh", "-ec", script)
		return err
	})
}

// checkPolicyController runs k3s's network policy controller, and then disables it. The controller's rules remain until
// they are deleted as the manual describes, or the node reboots.
func (c k3sCluster) checkPolicyController() {
	c.Must(c.StartK3sPolicyController(c.T.Context(), c.Builder))
	for i := range c.Members {
		c.awaitOnNode(i, cluster.K3sToolDir+"/iptables-save | grep -q -- '-j KUBE-ROUTER-FORWARD'")
	}
	c.step("Enabled", func(c k3sCluster) {
		c.CheckPreflight(1, []fixture.ExpectedProblem{{Code: "OtherPolicyEngine", Node: c.NodeName(0), Detail: "disable-network-policy"}}, "--config", c.defaultDirsConfig)
	})
	c.Must(c.StopK3sPolicyController(c.T.Context()))
	c.step("DisabledWithRulesLeft", func(c k3sCluster) {
		c.CheckPreflight(1, []fixture.ExpectedProblem{{Code: "OtherPolicyEngine", Node: c.NodeName(1), Detail: "KUBE-ROUTER"}}, "--config", c.defaultDirsConfig)
	})
	c.RunOnNode(0, "PATH=$PATH:"+cluster.K3sToolDir+"; iptables-save | grep -v KUBE-ROUTER | iptables-restore")
	c.Must(c.PowerCycle(c.NodeName(1)))
	c.WaitForNodes()
}

// editContainerdConfig appends the path of the configuration's source to a shell command, runs it on every node, and
// restarts containerd.
func (c k3sCluster) editContainerdConfig(command string) {
	c.T.Helper()
	const source = node.ConfigDir + "/containerd.toml"
	for i := range c.Members {
		c.awaitOnNode(i, "ctr version")
		c.RunOnNode(i, command+" "+source)
		c.Must(c.Kill(c.NodeName(i), "containerd"))
		c.awaitOnNode(i, "cmp "+source+" "+cluster.K3sDataDir+"/agent/etc/containerd/config.toml; ctr version")
	}
}

// startSecondContainerd runs a containerd without the CRI plugin from the default configuration file, as Docker's
// packages do.
const startSecondContainerd = `mkdir -p /etc/containerd
printf 'version = 3\nroot = "/tmp/docker"\nstate = "/run/docker"\ndisabled_plugins = ["io.containerd.grpc.v1.cri",
  "io.containerd.cri.v1.runtime", "io.containerd.cri.v1.images", "io.containerd.nri.v1.nri"]\n[grpc]\naddress = "/run/docker.sock"\n' > /etc/containerd/config.toml
containerd >/var/log/second-containerd.log 2>&1 &
echo $! > /run/second-containerd.pid`

func (c k3sCluster) checkBesideDocker() {
	c.RunOnNode(1, startSecondContainerd)
	defer c.RunOnNode(1, "kill -9 $(cat /run/second-containerd.pid)")
	c.awaitOnNode(1, "ctr -a /run/docker.sock version")
	c.step("CorrectDirectories", func(c k3sCluster) { c.CheckPreflight(0, nil, "--config", c.k3sDirsConfig) })
	c.step("WrongDirectories", func(c k3sCluster) {
		c.CheckPreflight(1, []fixture.ExpectedProblem{
			{Code: "CNIDirectory", Node: c.NodeName(0), Detail: cluster.K3sDataDir + "/data/cni"},
			{Code: "CNIDirectory", Node: c.NodeName(1), Detail: cluster.K3sDataDir + "/agent/etc/cni/net.d"},
		}, "--config", c.defaultDirsConfig)
	})
}

// awaitServiceLB waits until the host outside the cluster reaches the web server through each node's ports 80 and 443.
func (c k3sCluster) awaitServiceLB() {
	c.T.Helper()
	for _, n := range c.Members {
		for _, port := range []int{80, 443} {
			fixture.Eventually(c.T, func() error {
				_, err := c.OutsideRun(c.T.Context(), "curl", "-fsS", "-m", "3", "--noproxy", "*", fmt.Sprintf("http://%s:%d/", n.Addresses[0], port))
				return err
			})
		}
	}
}

func (c k3sCluster) checkUnusedDaemonSet() {
	c.MustApply(strings.Replace(fixture.CalicoDaemonSet, "calico-node", "kube-router", 1))
	defer c.MustKubectl("-n", "kube-system", "delete", "daemonset/kube-router")
	c.CheckPreflight(0, []fixture.ExpectedProblem{{Code: "OtherCNIDaemonSet", Detail: "kube-system/kube-router"}})
}

// checkCleanup removes Kith while ServiceLB's pods run. The first node has nft on its PATH, and the second has neither
// nft nor iptables.
func (c k3sCluster) checkCleanup() {
	for i := range c.Members {
		fixture.CheckContains(c.T, c.RunOnNode(i, cluster.K3sToolDir+"/iptables-save"), "-A CNI-DN-")
	}
	c.RunOnNode(1, "mv /usr/sbin/nft /tmp")
	defer c.RunOnNode(1, "mv /tmp/nft /usr/sbin")
	c.RunKith(0, "uninstall", "--cleanup", "--yes")
	c.checkNoK3sLeftovers()
}

func (c k3sCluster) checkNoK3sLeftovers() {
	c.T.Helper()
	for i := range c.Members {
		state := c.RunOnNode(i, cluster.K3sToolDir+"/iptables-save; ip -o link; find /var/lib/kith -mindepth 1 2>/dev/null || true; ls "+
			cluster.K3sDataDir+"/data/cni "+cluster.K3sDataDir+"/agent/etc/cni/net.d")
		if found := regexp.MustCompile(`.*(CNI-|kith).*`).FindAllString(state, -1); found != nil {
			c.T.Errorf("the cleanup left on %s:\n%s", c.NodeName(i), strings.Join(found, "\n"))
		}
	}
}
