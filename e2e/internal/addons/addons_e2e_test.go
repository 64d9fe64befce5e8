//go:build e2e

package addons

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

func TestSuggestedPoliciesSurviveMoves(t *testing.T) {
	s := reachDefaultDeny(startCluster(t))
	s.runEvents()
	s.undo()
}

func TestSuggestedPoliciesAndFirewallSurviveMovesWithNodeEncryption(t *testing.T) {
	s := reachDefaultDeny(startCluster(t, "encryptNodes: true"))
	s.mustStep("enforce the firewall draft", s.enforceFirewallDraft)
	s.runEvents()
	s.cluster.MustKubectl("delete", "nodefirewalls", "--all")
	s.undo()
}

// scenario is a cluster whose administrator follows the guide.
type scenario struct {
	*traffic
	cluster *fixture.Cluster
	dir     string // the administrator's working directory
}

// mustStep runs a subtest that the following ones depend on.
func (s scenario) mustStep(name string, run func(*fixture.Cluster)) {
	if !s.cluster.Step(name, run) {
		s.cluster.T.FailNow()
	}
}

// follow returns a step that runs one section of the guide. The trial is shorter than the guide's.
func (s scenario) follow(section string) func(*fixture.Cluster) {
	return func(c *fixture.Cluster) {
		path := strings.Join([]string{filepath.Dir(c.CLI.Path), c.Set.Bin(), os.Getenv("PATH")}, ":")
		term := fixture.NewTerminal(c.T, []string{"PATH=" + path, "KUBECONFIG=" + c.Kubeconfig()}, "env", "-C", s.dir)
		page := fixture.ReadPage(c.T, "docs/policy/default-deny.md").Section(section)
		term.Follow(page.Replace("192.168.1.8/29", address(c, firstOfNodeCIDR)+"/29", "--confirm 5m", "--confirm 1m"))
	}
}

// reachDefaultDeny follows the guide. It continues after a wrong report, so that the log also shows what the policies
// do to the traffic.
func reachDefaultDeny(c *fixture.Cluster) scenario {
	s := scenario{recordedTraffic(), c, c.T.TempDir()}
	c.Must(os.WriteFile(filepath.Join(s.dir, "blog.yaml"), []byte(readManifest(c, "blog")), 0o644))
	s.mustStep("record", func(c *fixture.Cluster) {
		s.follow("1.")(c)
		s.requireSettled(c)
	})
	s.mustStep("suggest", s.follow("2."))
	c.Step("lint and dry-run", s.follow("3."))
	s.mustStep("apply", func(c *fixture.Cluster) { s.sendDuring(c, func() { s.follow("4.")(c) }) })
	c.Step("lint the new application", s.follow("5."))
	s.mustStep("deploy the new application", s.follow("6."))
	c.Step("lint the cluster", s.follow("7."))
	s.pages["http://blog.example.com/hostname"] = "blog-"
	s.targets["blog"] = 1
	s.clients = append(s.clients, newClient)
	s.unwanted = startStrangers(c)
	s.mustStep("before any move", s.requireSettled)
	return s
}

// enforceFirewallDraft applies the suggested NodeFirewall as it is, and ends its audit mode.
func (s scenario) enforceFirewallDraft(c *fixture.Cluster) {
	c.MustApply(c.MustKith("policy suggest --node-firewall --request-timeout=1m", 0))
	c.MustKubectl("annotate", "nodefirewalls", "--all", "kith.network/mode-")
	c.MustKith("status --wait --request-timeout=1m", 0)
	for _, node := range c.Members {
		for _, port := range []string{"7946", "9100", "9120", "10250"} {
			to := node.Addresses[0].String() + ":" + port
			s.unwanted = append(s.unwanted, connection{"the external host to " + to, outsideNetns(c), to})
		}
	}
	s.requireSettled(c)
}

// runEvents moves the pods and the load balancer IP. The IP is on a worker, so one of the drains moves Traefik to the
// receiving node, and the other moves it away.
func (s scenario) runEvents() {
	event := func(name string, run func(*fixture.Cluster)) {
		s.mustStep(name, func(c *fixture.Cluster) {
			s.sendDuring(c, func() {
				run(c)
				s.requireSettled(c)
			})
		})
	}
	nodes := workers(s.cluster)
	elected := announceFrom(s.cluster, nodes...)
	standby := nodes[1-slices.Index(nodes, elected)]
	for _, node := range []string{standby, elected} {
		event("drain "+node, func(c *fixture.Cluster) {
			c.KubectlWithTimeout("drain", node, "--ignore-daemonsets")
			c.KubectlWithTimeout("wait", "deployment", "--all", "-A", "--for=condition=Available")
			c.MustKubectl("uncordon", node)
			awaitAnnouncer(c, elected)
		})
	}
	event("fail the IP over", func(c *fixture.Cluster) { announceFrom(c, standby) })
	event("restart every add-on", func(c *fixture.Cluster) {
		announceFrom(c, nodes...)
		for _, namespace := range addonNamespaces() {
			c.MustKubectl("-n", namespace, "rollout", "restart", "deployment,daemonset")
		}
		awaitRollouts(c)
		awaitAnnouncer(c, elected)
	})
	event("power-cycle the receiving node", func(c *fixture.Cluster) {
		c.Must(c.Cut(elected)) // the node stays away until MetalLB has detected the failure
		awaitAnnouncer(c, standby)
		c.Must(c.Restart(elected))
		c.AwaitKith("status --request-timeout=1m", 0)
		awaitAnnouncer(c, elected)
	})
	s.cluster.Must(s.cluster.CheckNoDisagreement(s.cluster.T.Context(), ""))
}

// undo removes the policies. The unwanted connections must then succeed, which shows that nothing else blocked them.
func (s scenario) undo() {
	s.follow("Undo")(s.cluster)
	s.cluster.Await("the unwanted connections succeed", func() error { return errors.Join(dialAll(s.unwanted)...) })
}
