//go:build e2e

package sitestatus

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"k8s.io/client-go/util/retry"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// diagnosisTimeout limits the wait for a diagnosis, which takes up to a minute on an idle machine.
const diagnosisTimeout = 3 * time.Minute

// statusCluster has a hub and two nodes behind NAT, each in its own site.
type statusCluster struct {
	*fixture.Cluster
	hub, home, office string
}

// TestStatusNamesCausesWithoutExec breaks the CNI directories and then the tunnels of a site in several ways, and
// checks the cause and the remedy that kith status gives. A node behind NAT without a tunnel is out of reach of exec.
func TestStatusNamesCausesWithoutExec(t *testing.T) {
	c := startStatusCluster(t)
	for _, step := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"wrong confDir", c.checkWrongConfDir},
		{"wrong binDir", c.checkWrongBinDir},
		{"right directories", c.checkRightDirs},
		{"user without exec", c.checkUserWithoutExec},
		{"blocked UDP", c.checkBlockedUDP},
		{"shared site label", c.checkSharedSiteLabel},
		{"forgotten site label", c.checkForgottenSiteLabel},
		{"lost state", c.checkLostState},
		{"routing rule", c.checkRoutingRule},
		{"write access", c.checkWriteAccess},
		{"restored Lease", c.checkRestoredLease},
		{"stopped agent", c.checkStoppedAgent},
		{"flushed ruleset", c.checkFlushedRuleset},
		{"uninstall", c.checkUninstall},
	} {
		t.Run(step.name, step.run)
	}
}

func startStatusCluster(t *testing.T) *statusCluster {
	c := &statusCluster{Cluster: fixture.StartForInstaller(t, cluster.Spec{Name: "status", Nodes: 3, Topology: cluster.Sites})}
	c.CLI.RequestTimeout = 0 // the default, because many requests are meant to time out
	c.hub, c.home = c.Members[0].Name, c.Members[1].Name
	c.office = c.Members[2].Name
	return c
}

func (c *statusCluster) kubectl(t *testing.T, args ...string) string {
	t.Helper()
	out, err := c.Kubectl(t.Context(), args...)
	fixture.Must(t, err)
	return out
}

// applyManifest installs Kith with the given host directories replaced by others, and waits for the agents.
func (c *statusCluster) applyManifest(t *testing.T, wrongDirs ...string) {
	text, err := os.ReadFile(filepath.Join(c.BuildDir, "kith.yaml"))
	fixture.Must(t, err)
	manifest := string(text)
	for _, dir := range wrongDirs {
		manifest = strings.Replace(manifest, `hostPath: {path: "`+dir, `hostPath: {path: "/var/lib/elsewhere`+dir, 1)
	}
	fixture.Must(t, c.Apply(t.Context(), strings.Replace(manifest, "maxUnavailable: 10%", "maxUnavailable: 100%", 1)))
	c.kubectl(t, "-n", "kith-system", "rollout", "status", "daemonset/kith", "--timeout=10m")
}

func (c *statusCluster) agentPod(t *testing.T, node string) string {
	return c.kubectl(t, "-n", "kith-system", "get", "pods", "-l", "app.kubernetes.io/name=kith", "--field-selector=spec.nodeName="+node,
		"-o", "jsonpath={.items[0].metadata.name}")
}

// awaitDiagnosis waits until kith status exits with 1, its errors have exactly the given code, and its output contains
// all texts. It does not stop the test, so that the caller can repair the cluster.
func (c *statusCluster) awaitDiagnosis(t *testing.T, code string, texts ...string) {
	t.Helper()
	var out string
	err := fixture.Poller{Timeout: diagnosisTimeout, Interval: 2 * time.Second}.Until(t.Context(), func() error {
		var exit int
		if out, exit = c.TryKith("status"); exit != 1 {
			return fmt.Errorf("got exit code %d, want 1", exit)
		}
		var codes []string
		for _, match := range regexp.MustCompile(`(?m)^error (\w+):`).FindAllStringSubmatch(out, -1) {
			codes = append(codes, match[1])
		}
		if codes = slices.Compact(codes); !slices.Equal(codes, []string{code}) {
			return fmt.Errorf("got the errors %q, want only %s", codes, code)
		}
		if i := slices.IndexFunc(texts, func(text string) bool { return !strings.Contains(out, text) }); i >= 0 {
			return fmt.Errorf("%q is missing", texts[i])
		}
		return nil
	})
	if t.Log(out); err != nil {
		t.Error(err)
	}
}

// awaitHealthy waits until exec reaches all agents, and kith status finds no error.
func (c *statusCluster) awaitHealthy(t *testing.T) {
	t.Helper()
	fixture.Poller{Timeout: fixture.WaitTimeout, Interval: 2 * time.Second}.Await(t, "the cluster is healthy", func() error {
		out, exit := c.TryKith("status")
		if exit != 0 || !strings.Contains(out, "2 of 6 tunnels are relayed") || strings.Contains(out, "published") {
			return fmt.Errorf("exit code %d:\n%s", exit, out)
		}
		return nil
	})
}

func (c *statusCluster) checkWrongConfDir(t *testing.T) {
	c.applyManifest(t, "/etc/cni/net.d", "/opt/cni/bin")
	// Restart an agent, so that it is queried during its first seconds however long the rollout took.
	restarted := time.Now()
	fixture.Must(t, c.Kill(c.hub, "kith-agent"))
	fixture.Poller{Timeout: fixture.WaitTimeout, Interval: time.Second}.Await(t, "the new agent is ready", func() error {
		out, exit := c.TryKith("status", "--node", c.hub, "-o", "json")
		var s fixture.ClusterStatus
		if json.Unmarshal([]byte(out), &s) != nil || !s.All(func(a fixture.AgentStatus) bool { return a.Ready && a.Started.After(restarted) }) {
			return errors.New(out)
		}
		if exit != 1 || !strings.Contains(out, "NodeNetworkNotReady") {
			t.Errorf("got %d and the problems %+v, want exit code 1 and NodeNetworkNotReady", exit, s.Problems)
		}
		return nil
	})
	c.awaitDiagnosis(t, "NodeNetworkNotReady", "cni.confDir")
}

// checkWrongBinDir gives the runtime a configuration of CNI 1.0.0, which has no STATUS operation. As with containerd 1,
// the Node then becomes Ready although the plugin is missing.
func (c *statusCluster) checkWrongBinDir(t *testing.T) {
	const file, conflist = "/etc/cni/net.d/99-old.conflist", `{"cniVersion":"1.0.0","name":"kith","plugins":[{"type":"kith-cni"}]}`
	for _, n := range c.Members {
		_, err := c.ExecOutput(n.Name, "sh", "-ec", "echo '"+conflist+"' >"+file)
		fixture.Must(t, err)
	}
	c.kubectl(t, "wait", "--for=condition=Ready", "nodes", "--all", "--timeout=5m")
	c.kubectl(t, "run", "waiting", "--image="+artifacts.PauseImage, "--overrides", `{"spec":{"nodeName":"`+c.home+`"}}`)
	c.awaitDiagnosis(t, "CNIPluginNotCalled", "failed to find plugin", "cni.binDir", "pod default/waiting")
}

func (c *statusCluster) checkRightDirs(t *testing.T) {
	c.applyManifest(t)
	c.awaitHealthy(t)
}

func (c *statusCluster) checkUserWithoutExec(t *testing.T) {
	c.kubectl(t, "-n", "kith-system", "create", "role", "viewer", "--verb=get,list", "--resource=daemonsets,pods,leases")
	c.kubectl(t, "-n", "kith-system", "create", "rolebinding", "viewer", "--role=viewer", "--user=viewer")
	awaitOutput := func(code int, text string) {
		err := fixture.Poller{Timeout: diagnosisTimeout, Interval: time.Second}.Until(t.Context(), func() error {
			if out, exit := c.TryKith("status", "--as", "viewer"); exit != code || !strings.Contains(out, text) {
				return fmt.Errorf("got %d, want exit code %d and %q:\n%s", exit, code, text, out)
			}
			return nil
		})
		fixture.Must(t, err)
	}
	awaitOutput(1, "patch leases") // without a request, the CLI cannot tell whether a publication is current
	c.kubectl(t, "-n", "kith-system", "create", "role", "requester", "--verb=patch", "--resource=leases")
	c.kubectl(t, "-n", "kith-system", "create", "rolebinding", "requester", "--role=requester", "--user=viewer")
	awaitOutput(0, "published")

	versions := func() string {
		return c.kubectl(t, "-n", "kith-system", "get", "leases", "-o", "jsonpath={.items[*].metadata.resourceVersion}")
	}
	fixture.Poller{Timeout: fixture.WaitTimeout}.Await(t, "each agent has one Lease, and does not write it", func() error {
		before := versions()
		time.Sleep(20 * time.Second) // longer than two of the checks that follow a write
		if after := versions(); after != before || len(strings.Fields(after)) != len(c.Members) {
			return fmt.Errorf("got the resource versions %s, and then %s", before, after)
		}
		return nil
	})
}

func (c *statusCluster) checkBlockedUDP(t *testing.T) {
	onRouter := func(command string) {
		if out, err := exec.Command("nsenter", "--net="+fixture.NodeNetns(c.home+"-nat"), "nft", command).CombinedOutput(); err != nil {
			t.Fatalf("nft %s: %v\n%s", command, err, out)
		}
	}
	onRouter("table ip block { chain udp_ports { type filter hook forward priority -1; meta l4proto udp drop; }; }")
	c.awaitDiagnosis(t, "HubUnreachable", "UDP ports 51820 and 51821", "Seen on: "+c.home)

	start := time.Now()
	out, _ := c.TryKith("status", "-o", "json", "--request-timeout=1m")
	if elapsed := time.Since(start); elapsed > 30*time.Second {
		t.Errorf("kith status took %s, want it not to wait for exec", elapsed)
	}
	var status struct {
		Nodes []struct {
			Published bool
			Report    struct {
				Summary struct{ Unconfirmed []string }
			}
		}
	}
	if err := json.Unmarshal([]byte(out), &status); err != nil || !status.Nodes[1].Published ||
		!slices.Equal(status.Nodes[1].Report.Summary.Unconfirmed, []string{c.hub, c.office}) {
		t.Errorf("got %+v (%v), want the published report of %s without a confirmed peer", status, err, c.home)
	}
	onRouter("delete table ip block")
	c.awaitHealthy(t)
}

func (c *statusCluster) checkSharedSiteLabel(t *testing.T) {
	c.kubectl(t, "label", "--overwrite", "node", c.office, "kith.network/site="+c.home)
	c.awaitDiagnosis(t, "SiteMismatch", "different public IPs", "kubectl label --overwrite node")
	c.kubectl(t, "label", "--overwrite", "node", c.office, "kith.network/site="+c.office)
	c.awaitHealthy(t)
}

func (c *statusCluster) checkForgottenSiteLabel(t *testing.T) {
	c.kubectl(t, "label", "node", c.home, "kith.network/site-")
	c.awaitDiagnosis(t, "SiteMismatch", "kubectl label --overwrite node "+c.home+" kith.network/site=")
	c.kubectl(t, "label", "node", c.home, "kith.network/site="+c.home)
	c.awaitHealthy(t)
}

func (c *statusCluster) checkLostState(t *testing.T) {
	_, err := c.ExecOutput(c.office, "sh", "-ec", "cd /var/lib/kith && rm signing.key wireguard.keys claim preshared mesh")
	fixture.Must(t, err)
	fixture.Must(t, c.Kill(c.office, "kith-agent"))
	c.awaitDiagnosis(t, "SigningKeyChanged", "mesh accept "+c.office)
	c.For(t).RunKith(0, "mesh", "accept", c.office)
	c.awaitHealthy(t)
}

// checkRoutingRule adds a rule that Kith can neither precede nor evaluate.
func (c *statusCluster) checkRoutingRule(t *testing.T) {
	_, err := c.ExecOutput(c.hub, "ip", "rule", "add", "priority", "2", "ipproto", "tcp", "dport", "50100-50200", "table", "main")
	fixture.Must(t, err)
	if out, _ := c.TryKith("status", "--node", c.hub); !strings.Contains(out, "NodeTrafficUnencrypted: the kernel does not route") {
		t.Errorf("want the problem NodeTrafficUnencrypted:\n%s", out)
	}
	_, err = c.ExecOutput(c.hub, "ip", "rule", "del", "priority", "2")
	fixture.Must(t, err)
}

// checkFlushedRuleset deletes kube-proxy's rules, and stops kube-proxy so that it cannot restore the rules. The
// agent still reaches the API server at its endpoints, so it reports the missing rules themselves.
func (c *statusCluster) checkFlushedRuleset(t *testing.T) {
	fixture.Must(t, c.Signal(c.hub, "kube-proxy", unix.SIGSTOP))
	_, err := c.ExecOutput(c.hub, "nft", "flush", "ruleset")
	fixture.Must(t, errors.Join(err, exec.Command("nsenter", "--net="+fixture.NodeNetns(c.hub), "conntrack", "-F").Run()))
	err = fixture.Poller{Timeout: diagnosisTimeout, Interval: 2 * time.Second}.Until(t.Context(), func() error {
		if out, exit := c.TryKith("status", "--node", c.hub); exit != 1 || !strings.Contains(out, "ServiceRulesDeleted") {
			return fmt.Errorf("got %d, want exit code 1 and ServiceRulesDeleted:\n%s", exit, out)
		}
		return nil
	})
	fixture.Must(t, errors.Join(err, c.Kill(c.hub, "kube-proxy")))
}

// checkWriteAccess sends dry runs to the API server, as an agent and as an administrator.
func (c *statusCluster) checkWriteAccess(t *testing.T) {
	own, other := c.agentPod(t, c.home), c.agentPod(t, c.hub)
	token := c.kubectl(t, "-n", "kith-system", "create", "token", "kith", "--bound-object-kind=Pod", "--bound-object-name="+own)
	server := c.kubectl(t, "config", "view", "--raw", "--minify", "-o", "jsonpath={.clusters[0].cluster}")
	agent := filepath.Join(t.TempDir(), "config")
	fixture.Must(t, os.WriteFile(agent, fmt.Appendf(nil, `{"apiVersion":"v1","kind":"Config","current-context":"c",
		"clusters":[{"name":"c","cluster":%s}],"contexts":[{"name":"c","context":{"cluster":"c","user":"u"}}],
		"users":[{"name":"u","user":{"token":%q}}]}`, server, strings.TrimSpace(token)), 0o600))
	for _, tt := range []struct{ config, lease, wantDenial string }{
		{agent, own, ""},
		{agent, other, "the Lease of its own pod"},
		{c.Kubeconfig(), own, "only be written by its agent"},
	} {
		err := retry.OnError(retry.DefaultRetry, isConflict, func() error { return c.dryRunLeaseUpdate(t, tt.config, tt.lease) })
		if (err == nil) != (tt.wantDenial == "") || err != nil && !strings.Contains(err.Error(), tt.wantDenial) {
			t.Errorf("update Lease %s: got %v, want the denial %q", tt.lease, err, tt.wantDenial)
		}
	}
}

// isConflict reports whether an update failed because the object had changed, as a Lease does whenever its agent
// publishes a status.
func isConflict(err error) bool { return strings.Contains(err.Error(), "(Conflict)") }

func (c *statusCluster) dryRunLeaseUpdate(t *testing.T, kubeconfig, name string) error {
	var lease map[string]any
	fixture.Must(t, json.Unmarshal([]byte(c.kubectl(t, "-n", "kith-system", "get", "lease", name, "-o", "json")), &lease))
	lease["metadata"].(map[string]any)["annotations"] = map[string]string{"kith.network/status": "{}"}
	text, err := json.Marshal(lease)
	fixture.Must(t, err)
	file := filepath.Join(t.TempDir(), "lease.json")
	fixture.Must(t, os.WriteFile(file, text, 0o600))
	_, err = c.Kubectl(t.Context(), "--kubeconfig", kubeconfig, "replace",
		"--raw", "/apis/coordination.k8s.io/v1/namespaces/kith-system/leases/"+name+"?dryRun=All", "-f", file)
	return err
}

// checkStoppedAgent freezes an agent, so that its pod is still running and its last publication is healthy.
func (c *statusCluster) checkStoppedAgent(t *testing.T) {
	fixture.Must(t, c.Signal(c.office, "kith-agent", unix.SIGSTOP))
	out, exit := c.TryKith("status")
	if exit != 1 || !regexp.MustCompile(c.office+` +\? `).MatchString(out) || !strings.Contains(out, "did not respond to a request in its Lease") {
		t.Errorf("got %d, want exit code 1 and an unknown state for %s:\n%s", exit, c.office, out)
	}
	fixture.Must(t, c.Signal(c.office, "kith-agent", unix.SIGCONT))
}

func (c *statusCluster) checkUninstall(t *testing.T) {
	c.For(t).RunKith(0, "uninstall", "--yes")
	if left := c.kubectl(t, "-n", "kith-system", "get", "leases", "-o", "name"); left != "" {
		t.Errorf("kith uninstall left %s", left)
	}
}
