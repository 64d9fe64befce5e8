// Package floor checks a cluster after the first step of the guide to a default deny. That step's Baseline policies, the
// floor, must isolate a namespace that is created later from its first packet on, and must keep its wanted clients.
//
// The caller takes the step between Start and CreateNamespace, and undoes it before CheckUndone. The stage addons follows
// the guide and runs every check. The stage features runs a selection.
package floor

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

const (
	// Namespace is created after the first step. It has a web server on each node, behind the Service web.
	Namespace = "later"
	// DashboardNote is what the first step must say about the dashboard, whose account may do everything.
	DashboardNote = "not admitted as operators; add a rule for any that calls pods: console/app"

	// olderNamespace exists during the first step, and has a StatefulSet of two members.
	olderNamespace = "ledger"
	// clientWorkload is denied by the floor, and admitted by a repair.
	clientWorkload = "front/web"

	serverPort, electionPort, nodePort = 8080, 8008, 30880
)

// Scenario has the pods of the checks. None of them makes a connection before the first step, so none is recorded.
type Scenario struct {
	// CheckIngress, if set, returns an error unless an ingress controller reaches the Service web of Namespace.
	CheckIngress func(*fixture.Cluster) error

	operator, dashboard, client pod
	members                     []pod // of olderNamespace
	strangers, servers          []pod // one of each on every node, once CreateNamespace has run
}

// Start starts the workloads that the first step must find.
func Start(c *fixture.Cluster) *Scenario {
	c.MustApply(idleDeployment("operators", "operator") + idleDeployment("console", "dashboard") + idleDeployment("front", "web") +
		roleManifest + membersManifest())
	return &Scenario{
		operator:  awaitPods(c, "operators", 1)[0],
		dashboard: awaitPods(c, "console", 1)[0],
		client:    awaitPods(c, "front", 1)[0],
		members:   awaitPods(c, olderNamespace, 2),
	}
}

// Delete deletes the scenario's objects, and does not wait for the pods to end.
func (s *Scenario) Delete(c *fixture.Cluster) {
	namespaces := []string{"operators", "console", "front", olderNamespace, Namespace}
	for node := range c.Members {
		namespaces = append(namespaces, strangerNamespace(node))
	}
	c.MustKubectl(append([]string{"delete", "--wait=false", "--ignore-not-found", "namespace"}, namespaces...)...)
	c.MustKubectl("delete", "clusterrole/operator", "clusterrolebinding/operator", "clusterrolebinding/dashboard")
}

// NodeCIDRFlags returns the flags of kith policy suggest for the networks that contain all nodes.
func NodeCIDRFlags(c *fixture.Cluster) string {
	var flags []string
	for _, ip := range c.Members[0].Addresses {
		flags = append(flags, "--node-cidr "+netip.PrefixFrom(ip, ip.BitLen()-3).Masked().String())
	}
	return strings.Join(flags, " ")
}

// CheckClients requires that Namespace has its wanted clients and DNS, and that the operator also reaches the older
// namespace. All other pods must be denied in both.
func (s *Scenario) CheckClients(c *fixture.Cluster) {
	c.Await("the wanted clients connect", func() error { return s.checkWantedClients(c) })
	c.Must(checkDNS(c, s.servers))
	c.Must(fixture.CheckConnected(connections([]pod{s.operator}, s.members, electionPort)...))
	c.Must(fixture.CheckDenied(slices.Concat(
		connections(append(s.unwantedPods(), s.client), slices.Concat(s.servers, s.members), serverPort),
		connections(s.servers, s.members, serverPort),
		connections(s.members, s.servers, serverPort),
	)...))
}

// checkWantedClients returns an error unless Namespace admits its own pods, the operator, the ingress controller, and
// the external host through each node.
func (s *Scenario) checkWantedClients(c *fixture.Cluster) error {
	wanted := s.fromOwnPodsAndOperator()
	for _, node := range c.Members {
		for _, ip := range node.Addresses {
			to := netip.AddrPortFrom(ip, nodePort).String()
			wanted = append(wanted, fixture.Connection{Name: "the external host to " + to, Netns: fixture.NodeNetns(c.Name + "-out"), To: to})
		}
	}
	err := fixture.CheckConnected(wanted...)
	if s.CheckIngress != nil {
		err = errors.Join(err, s.CheckIngress(c))
	}
	return err
}

func (s *Scenario) fromOwnPodsAndOperator() []fixture.Connection {
	return connections(append([]pod{s.operator}, s.servers...), s.servers, serverPort)
}

// unwantedPods returns the pods that no policy of the scenario may admit.
func (s *Scenario) unwantedPods() []pod { return append([]pod{s.dashboard}, s.strangers...) }

// CheckHostNetworkDNS requires that a pod with hostNetwork can use the cluster's DNS on every node.
func (s *Scenario) CheckHostNetworkDNS(c *fixture.Cluster) {
	const namespace = "host-network"
	manifest := namespaceManifest(namespace)
	for _, node := range c.Members {
		manifest += hostNetworkPod(namespace, node.Name)
	}
	c.MustApply(manifest)
	defer c.MustKubectl("delete", "--wait=false", "namespace", namespace)
	c.Must(checkDNS(c, awaitPods(c, namespace, len(c.Members))))
}

// CheckChartPolicy requires that the floor does not widen a stricter NetworkPolicy, which admits only the first server.
func (s *Scenario) CheckChartPolicy(c *fixture.Cluster) {
	c.MustKubectl("-n", Namespace, "label", "pod", s.servers[0].name, "web-client=true")
	defer enforce(c, chartPolicy)()
	c.Must(fixture.CheckConnected(connections(s.servers[:1], s.servers, serverPort)...))
	c.Must(fixture.CheckDenied(connections(slices.Concat(s.servers[1:], s.unwantedPods()), s.servers, serverPort)...))
}

// CheckFailoverWithTeamPolicy adds an allowing policy to the older namespace, and replaces a member. The members and the
// operator must still reach every member, on a port that was never recorded and that the policy does not name.
func (s *Scenario) CheckFailoverWithTeamPolicy(c *fixture.Cluster) {
	defer enforce(c, teamPolicy)()
	c.KubectlWithTimeout("-n", olderNamespace, "delete", "pod", s.members[0].name)
	s.members = awaitPods(c, olderNamespace, len(s.members))
	c.Must(fixture.CheckConnected(slices.Concat(
		connections(append([]pod{s.operator}, s.members...), s.members, electionPort),
		connections([]pod{s.client}, s.members, serverPort),
	)...))
	c.Must(fixture.CheckDenied(slices.Concat(
		connections(s.unwantedPods(), s.members, serverPort),
		connections([]pod{s.client}, s.members, electionPort),
	)...))
}

// CheckRepair admits one denied client with kith policy suggest and the given further flags.
func (s *Scenario) CheckRepair(c *fixture.Cluster, flags string) {
	suggest := fmt.Sprintf("policy suggest %s --by namespace --denied %s", Namespace, flags)
	// The strangers must be in the records too, or the repair would omit them for the wrong reason.
	c.AwaitKith(suggest, fixture.AnyExitCode, "name: "+s.client.namespace, "name: "+s.strangers[0].namespace)
	s.checkAdmitsOnlyClient(c, c.MustKith(suggest+" --from "+clientWorkload, 0))
}

// CheckWhySuggestion admits one denied client with the policy that kith why prints.
func (s *Scenario) CheckWhySuggestion(c *fixture.Cluster) {
	const heading = "This would allow it:"
	trace := c.MustKith(fmt.Sprintf("why %s %s:%d --suggest", s.client, s.servers[0], serverPort), 1, "isolate-namespaces", heading)
	_, policies, _ := strings.Cut(trace, heading)
	s.checkAdmitsOnlyClient(c, policies)
}

// checkAdmitsOnlyClient applies policies that replace the floor for the servers, and deletes them again.
func (s *Scenario) checkAdmitsOnlyClient(c *fixture.Cluster, policies string) {
	defer enforce(c, policies)()
	c.Must(fixture.CheckConnected(connections([]pod{s.client}, s.servers[:1], serverPort)...))
	c.Must(s.checkWantedClients(c))
	c.Must(fixture.CheckDenied(connections(s.unwantedPods(), s.servers, serverPort)...))
}

// CheckUndone requires that no suggested policy remains, and that the denied pods now connect. That shows that nothing
// else blocked them.
func (s *Scenario) CheckUndone(c *fixture.Cluster) {
	if left := c.MustKubectl("get", "clusternetworkpolicies,networkpolicies", "-A", "-l", "kith.network/suggested-by", "-o", "name"); left != "" {
		c.T.Errorf("got these policies after the undo, want none:\n%s", left)
	}
	denied := connections(append(s.unwantedPods(), s.client), slices.Concat(s.servers, s.members), serverPort)
	c.Await("the denied pods connect", func() error { return fixture.CheckConnected(denied...) })
	s.requireStrangersAreCounted(c)
}

// enforce applies policies, and waits until every node has them. The result deletes them, and does not wait.
func enforce(c *fixture.Cluster, policies string) (remove func()) {
	file := fixture.WriteTempFile(c.T, policies)
	c.MustKubectl("create", "-f", file) // unlike apply, it cannot replace a policy that the deletion would then remove
	c.AwaitKith("status --wait", 0)
	return func() { c.MustKubectl("delete", "-f", file) }
}
