//go:build e2e

package boot

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

func TestSavedRulesOutliveTheAgentButNotTheInstallation(t *testing.T) {
	c := withBootProtection(fixture.Up(t, cluster.Spec{Name: "bootrm", Nodes: 1, Stack: cluster.IPv4}, artifacts.Tests))
	node := c.Members[0].Name
	c.awaitSavedRules(node, "kith_firewall")
	c.expectUnit("the installation", unitFile, unitLink)
	expectRules := func(after string, want error) {
		t.Helper()
		c.MustKubectl("-n", "kith-system", "wait", "--for=delete", "--timeout=5m", "pods", "-l", "app.kubernetes.io/name=kith")
		if _, err := c.savedRules(node); !errors.Is(err, want) {
			t.Fatalf("after %s: got %v for the saved rules, want %v", after, err, want)
		}
	}
	// No successor starts while the selector is set, so only the stopping agent can change the file.
	selectNodes := func(label string) {
		c.MustKubectl("-n", "kith-system", "patch", "daemonset/kith", "-p", `{"spec": {"template": {"spec": {"nodeSelector": {"stopped": `+label+`}}}}}`)
		c.MustKubectl("-n", "kith-system", "rollout", "status", "daemonset/kith", "--timeout=5m")
	}
	configure := func(text string) {
		c.MustKubectl("-n", "kith-system", "patch", "configmap/kith", "-p", `{"data": {"kith.yaml": "`+text+`"}}`)
	}
	selectNodes(`"yes"`)
	expectRules("the first half of an update", nil)
	selectNodes("null")

	bindTo := func(account string) {
		c.MustKubectl("patch", "clusterrolebinding/kith", "--type=json", "-p", `[{"op": "replace", "path": "/subjects/0/name", "value": "`+account+`"}]`)
	}
	bindTo("nobody")
	selectNodes(`"yes"`)
	expectRules("an update with denied requests", nil)
	bindTo("kith")
	selectNodes("null")

	configure("{}")
	selectNodes(`"yes"`)
	expectRules("the first half of an update that omits the key", nil)
	configure("bootProtection: false")
	selectNodes("null")
	c.expectUnit("turning the key off")
	selectNodes(`"yes"`)
	expectRules("turning the key off", fs.ErrNotExist)
	configure("{}")
	selectNodes("null")
	c.awaitSavedRules(node, "kith_firewall")

	// The node has no systemd, so only kith-cni can load the rules.
	c.Must(c.PowerCycle(node))
	c.awaitCoverage("Covered")
	c.checkNotReadyWithoutFirewall(node)

	// The agent loses its access before it stops, which is the worst order of an uninstallation.
	c.MustKubectl("-n", "kith-system", "delete", "serviceaccount/kith", "rolebinding/kith", "clusterrolebinding/kith")
	c.MustKubectl("delete", "--ignore-not-found", "-f", c.DeployFile("uninstall.yaml"))
	expectRules("an uninstallation", fs.ErrNotExist)
	c.expectUnit("an uninstallation, which leaves the unit to remove itself", unitFile, unitLink)
	c.RunKith(0, "uninstall", "--cleanup", "--yes")
	c.expectUnit("the cleanup")
	if left := c.RunOnNode(0, "find /var/lib/kith-install /run/kith ! -type d 2>/dev/null || true"); strings.TrimSpace(left) != "" {
		t.Errorf("got these files after the cleanup, want none:\n%s", left)
	}
}

// expectUnit checks which files of Kith's unit the first node has. Its /etc is an overlay that ends with the node.
func (c testCluster) expectUnit(after string, want ...string) {
	c.T.Helper()
	if got := strings.Fields(c.RunOnNode(0, "find /etc/systemd -name '*kith*' | sort")); !slices.Equal(got, want) {
		c.T.Fatalf("after %s: got the files %q, want %q", after, got, want)
	}
}

// checkNotReadyWithoutFirewall reboots a node whose agent may no longer list NodeFirewalls.
func (c testCluster) checkNotReadyWithoutFirewall(node string) {
	role := c.MustKubectl("get", "clusterrole/kith", "-o", "json")
	c.Must(c.Apply(c.T.Context(), strings.ReplaceAll(role, `"nodefirewalls"`, `"others"`)))
	c.Must(c.PowerCycle(node))
	c.Await("the agent is not ready without its firewall", func() error {
		out, err := c.ExecOutput(node, "curl", "-s", "--noproxy", "*", "http://127.0.0.1:7949/readyz")
		if !strings.Contains(out, "the node firewall is not loaded") || !strings.Contains(out, "forbidden") {
			return fmt.Errorf("got %q (%v)", out, err)
		}
		return nil
	})
	c.awaitSavedRules(node, "kith_firewall")
}
