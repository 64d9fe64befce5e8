//go:build e2e

package addons

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

const guide = "docs/policy/default-deny.md"

// TestSuggestedPoliciesSurviveMoves follows the guide as printed, so the add-ons stay at its first step.
func TestSuggestedPoliciesSurviveMoves(t *testing.T) {
	s := followGuide(startCluster(t, 3), fixture.ReadPage(t, guide))
	s.runEvents()
	s.undo()
	s.stopAfterEachStep()
}

// TestSuggestedPoliciesAndFirewallSurviveMovesWithNodeEncryption takes every namespace through all steps of the guide,
// including kube-system.
func TestSuggestedPoliciesAndFirewallSurviveMovesWithNodeEncryption(t *testing.T) {
	page := fixture.ReadPage(t, guide).Replace("suggest shop", "suggest -A").WithoutCounts()
	s := followGuide(startCluster(t, 3, "encryptNodes: true"), page)
	s.mustStep("enforce the firewall draft", s.enforceFirewallDraft)
	s.runEvents()
	s.cluster.MustKubectl("delete", "nodefirewalls", "--all")
	s.undo()
	s.stopAfterEachStep()
}

// TestSuggestedPoliciesWorkOnSingleNode takes every namespace through all steps of the guide. The API server, the kubelet
// and node-exporter are then on every pod's own node. Lint warns first, because its files do not show the number of nodes.
func TestSuggestedPoliciesWorkOnSingleNode(t *testing.T) {
	page := fixture.ReadPage(t, guide).WithoutCounts().Replace("suggest shop", "suggest -A", "No findings in", "...\nNo findings in")
	s := followGuide(startCluster(t, 1), page)
	s.mustStep("restart every add-on", func(c *fixture.Cluster) {
		restartAddons(c)
		s.requireSettled(c)
	})
	s.undo()
}

func restartAddons(c *fixture.Cluster) {
	for _, namespace := range addonNamespaces() {
		c.MustKubectl("-n", namespace, "rollout", "restart", "deployment,daemonset")
	}
	awaitRollouts(c)
}

// scenario is a cluster whose administrator follows the guide.
type scenario struct {
	*traffic
	cluster *fixture.Cluster
	dir     string // the administrator's working directory
	page    fixture.Page
}

// mustStep runs a subtest that the following ones depend on.
func (s scenario) mustStep(name string, run func(*fixture.Cluster)) {
	if !s.cluster.Step(name, run) {
		s.cluster.T.FailNow()
	}
}

// shorterTrials returns the replacements that shorten the guide's trials. The first step keeps the guide's 30 seconds for
// the confirmation, because it waits for the nodes between its two kinds of policy.
func shorterTrials() []string {
	return []string{"ingress.yaml --confirm 5m", "ingress.yaml --confirm 150s", "--confirm 5m", "--confirm 1m"}
}

// follow runs one section of the guide. Unlike Terminal.RunPage, it repeats no command, because a second trial would
// hide the denials of the first.
func (s scenario) follow(c *fixture.Cluster, section string) {
	path := strings.Join([]string{filepath.Dir(c.CLI.Path), c.Set.Bin(), os.Getenv("PATH")}, ":")
	term := fixture.NewTerminal(c.T, []string{"PATH=" + path, "KUBECONFIG=" + c.Kubeconfig()}, "env", "-C", s.dir)
	page := s.page.Section(section).Replace("192.168.1.8/29", nodeCIDR(c)).Replace(shorterTrials()...)
	for _, command := range page.Commands() {
		c.Must(term.Run(c.T.Context(), command))
	}
}

func (s scenario) record(c *fixture.Cluster) {
	s.follow(c, "Record the traffic")
	s.requireSettled(c)
}

// followWithoutOutage returns a step that runs one section of the guide, during which no request may fail.
func (s scenario) followWithoutOutage(section string) func(*fixture.Cluster) {
	return func(c *fixture.Cluster) { s.requireNoFailureDuring(c, func() { s.follow(c, section) }) }
}

// applyWithoutOutage returns a step that applies a file of the working directory, during which no request may fail.
func (s scenario) applyWithoutOutage(file string) func(*fixture.Cluster) {
	return func(c *fixture.Cluster) {
		apply := "policy apply --request-timeout=1m -f " + filepath.Join(s.dir, file) + " --confirm 5m --yes-if-quiet"
		apply = strings.NewReplacer(shorterTrials()...).Replace(apply)
		s.requireNoFailureDuring(c, func() { c.MustKith(apply, 0, "Policies kept on all nodes") })
		s.requireSettled(c)
	}
}

// followGuide takes the guide's three steps. The unwanted connections start afterward, because the guide shows the
// output for a recording without denials.
func followGuide(c *fixture.Cluster, page fixture.Page) scenario {
	s := scenario{recordedTraffic(len(c.Members)), c, c.T.TempDir(), page}
	s.mustStep("record", s.record)
	s.mustStep("isolate ingress", s.followWithoutOutage("1."))
	s.mustStep("limit egress", s.followWithoutOutage("2."))
	s.mustStep("isolate workloads", s.followWithoutOutage("3."))
	c.Step("lint the cluster", func(c *fixture.Cluster) { s.follow(c, "Check the result") })
	if len(c.Members) > 1 { // a single node hides no client's IP, so its policy admits only the recorded private clients
		s.clients = append(s.clients, newClient)
	}
	s.unwanted = slices.Concat(startUnrecordedPod(c), startIsolatedPod(c))
	s.mustStep("before any move", s.requireSettled)
	return s
}

// stopAfterEachStep applies the files of the first two steps again, and checks what a reader who stops there meets later.
func (s scenario) stopAfterEachStep() {
	c := s.cluster
	c.MustKubectl("-n", "shop", "delete", "pod", "isolated")
	s.unwanted = startUnrecordedPod(c)
	s.mustStep("stop after step 1", s.applyWithoutOutage("ingress.yaml"))
	c.Step("renew a certificate after step 1", checkCertificateRenewal)

	s.mustStep("stop after step 2", s.applyWithoutOutage("egress.yaml"))
	c.Step("renew a certificate after step 2", checkCertificateRenewal)
	c.Step("start a new pod", checkEgressOfNewPod)
	c.Step("install a chart with a policy", s.checkLaterChart)
	c.Step("take step 3 after denials", s.checkLateTightening)
}

// enforceFirewallDraft applies the suggested NodeFirewall as it is, and ends its audit mode.
func (s scenario) enforceFirewallDraft(c *fixture.Cluster) {
	c.MustApply(c.MustKith("policy suggest --node-firewall --request-timeout=1m", 0))
	c.MustKubectl("annotate", "nodefirewalls", "--all", "kith.network/mode-")
	c.MustKith("status --wait --request-timeout=1m", 0)
	for _, node := range c.Members {
		for _, port := range []string{"7946", "9100", "9120", "10250"} {
			to := node.Addresses[0].String() + ":" + port
			s.unwanted = append(s.unwanted, fixture.Connection{Name: "the external host to " + to, Netns: outsideNetns(c), To: to})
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
		restartAddons(c)
		awaitAnnouncer(c, elected)
	})
	event("power-cycle the receiving node", func(c *fixture.Cluster) {
		c.Must(c.Disconnect(elected)) // the node stays away until MetalLB has detected the failure
		awaitAnnouncer(c, standby)
		c.Must(c.PowerCycle(elected))
		c.AwaitKith("status --request-timeout=1m", 0)
		awaitAnnouncer(c, elected)
	})
	s.cluster.Must(s.cluster.CheckNoDisagreement(s.cluster.T.Context(), ""))
}

// undo removes the policies. The unwanted connections must then succeed, which shows that nothing else blocked them.
func (s scenario) undo() {
	s.mustStep("undo", s.followWithoutOutage("Undo"))
	s.cluster.Await("the unwanted connections succeed", func() error { return fixture.CheckConnected(s.unwanted...) })
}
