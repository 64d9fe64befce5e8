//go:build e2e

package addons

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/kithnet/kith/e2e/internal/fixture"
)

// startIdlePod starts a pod on the node that no event disturbs, and returns the path of its network namespace.
func startIdlePod(c *fixture.Cluster, namespace, name string) (netns string) {
	c.MustApply(strings.Replace(fixture.IdlePod(name, c.NodeName(0)), "namespace: default", "namespace: "+namespace, 1))
	c.KubectlWithTimeout("-n", namespace, "wait", "--for=condition=Ready", "pod/"+name)
	return c.RunningPodNetnsIn(namespace, c.NodeName(0), name)
}

// serviceAddress returns the cluster IP and the first port of a Service.
func serviceAddress(c *fixture.Cluster, namespace, name string) string {
	return c.MustKubectl("-n", namespace, "get", "service", name, "-o", "jsonpath={.spec.clusterIP}:{.spec.ports[0].port}")
}

func nodeExporterAddress(c *fixture.Cluster) string {
	return c.Members[min(1, len(c.Members)-1)].Addresses[0].String() + ":9100"
}

// startUnrecordedPod starts a pod in a namespace that was never recorded, and returns its unwanted connections.
func startUnrecordedPod(c *fixture.Cluster) (unwanted []fixture.Connection) {
	netns := startIdlePod(c, "default", "stranger")
	for service, namespace := range map[string]string{
		"traefik": "traefik", "web": "shop", "api": "shop", "prometheus-server": "monitoring",
		"metrics-server": "kube-system", "metallb-webhook-service": "metallb-system",
	} {
		unwanted = append(unwanted, fixture.Connection{Name: "stranger to " + service, Netns: netns, To: serviceAddress(c, namespace, service)})
	}
	return unwanted
}

// startIsolatedPod starts a pod under the shop's default deny, and returns its unwanted connections.
func startIsolatedPod(c *fixture.Cluster) []fixture.Connection {
	netns := startIdlePod(c, "shop", "isolated")
	return []fixture.Connection{
		{Name: "isolated to api", Netns: netns, To: serviceAddress(c, "shop", "api")},
		{Name: "isolated to node-exporter", Netns: netns, To: nodeExporterAddress(c)},
	}
}

// install applies a manifest from testdata, and returns a function that deletes its objects.
func install(c *fixture.Cluster, name string) (uninstall func()) {
	file := filepath.Join(c.T.TempDir(), name+".yaml")
	c.Must(os.WriteFile(file, []byte(readManifest(c, name)), 0o644))
	c.MustKubectl("apply", "-f", file)
	return func() { c.KubectlWithTimeout("delete", "--cascade=foreground", "-f", file) }
}

// checkCertificateRenewal requires that Traefik reaches a temporary pod of the shop, on a port that was never recorded.
func checkCertificateRenewal(c *fixture.Cluster) {
	defer install(c, "solver")()
	c.Await("the solver answers", func() error {
		body, err := get(c, newClient, "http://renewal.example.com/hostname")
		if err != nil {
			return err
		}
		return fixture.Contains(body, "cm-acme-http-solver")
	})
}

// checkEgressOfNewPod requires that a new pod of the shop reaches its own namespace, but no unrecorded destination.
func checkEgressOfNewPod(c *fixture.Cluster) {
	netns := startIdlePod(c, "shop", "new")
	defer c.MustKubectl("-n", "shop", "delete", "pod", "new")
	awaitConnected(c, fixture.Connection{Name: "new to api", Netns: netns, To: serviceAddress(c, "shop", "api")})
	c.Must(fixture.CheckDenied(fixture.Connection{Name: "new to node-exporter", Netns: netns, To: nodeExporterAddress(c)}))
}

// checkLaterChart installs a chart whose stricter policy the shop's namespace policy undoes. Lint must warn, and the
// guide's remedy must put the chart's policy into effect.
func (s scenario) checkLaterChart(c *fixture.Cluster) {
	defer install(c, "cache")()
	cache := serviceAddress(c, "shop", "cache")
	client := fixture.Connection{Name: "cache-client to cache", Netns: startIdlePod(c, "shop", "cache-client"), To: cache}
	neighbor := fixture.Connection{Name: "neighbor to cache", Netns: startIdlePod(c, "shop", "neighbor"), To: cache}
	defer c.MustKubectl("-n", "shop", "delete", "pod", "cache-client", "neighbor")
	awaitConnected(c, client)
	awaitConnected(c, neighbor)
	c.MustKith("policy lint --request-timeout=1m", 0, "VoidRule", "NetworkPolicy shop/cache", "shop/namespace-ingress")

	remedy := s.page.Section("Limits").Blocks("yaml")[0]
	c.MustKubectl("-n", "shop", "patch", "networkpolicy", "namespace-ingress", "--type=merge", "-p", remedy)
	c.Await("the neighbor is denied", func() error { return fixture.CheckDenied(neighbor) })
	c.Must(fixture.CheckConnected(client))
	c.Must(s.checkPages(c))
	c.Must(fixture.CheckDenied(s.unwanted...))
	if report := c.MustKith("policy lint --request-timeout=1m", 0); strings.Contains(report, "VoidRule") {
		c.T.Errorf("got this report after the remedy, want no VoidRule:\n%s", report)
	}
}

// checkLateTightening takes the guide's third step after the earlier steps have denied connections. suggest must report
// them as undecided, and its policies must keep denying them.
func (s scenario) checkLateTightening(c *fixture.Cluster) {
	suggest := "policy suggest shop --request-timeout=1m --node-cidr " + nodeCIDR(c)
	suggested := c.MustKith(suggest, 1, "Undecided: current policies deny")
	c.Must(os.WriteFile(filepath.Join(s.dir, "late.yaml"), []byte(suggested), 0o644))
	s.applyWithoutOutage("late.yaml")(c)
}

// awaitConnected waits until a connection succeeds, because a new pod or Service takes a moment to reach every node.
func awaitConnected(c *fixture.Cluster, wanted fixture.Connection) {
	c.Await(fmt.Sprint(wanted.Name, " connects"), func() error { return fixture.CheckConnected(wanted) })
}
