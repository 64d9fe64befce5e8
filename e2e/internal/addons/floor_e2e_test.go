//go:build e2e

package addons

import (
	"testing"
	"time"

	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/floor"
)

const laterIngress = `
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web, namespace: ` + floor.Namespace + `}
spec:
  ingressClassName: traefik
  rules:
  - host: later.example.com
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
`

// TestFloorIsolatesLaterNamespace stops after the guide's first step, and then creates a namespace. The cluster has more
// workloads than the guide's example.
func TestFloorIsolatesLaterNamespace(t *testing.T) {
	c := startCluster(t, 3)
	c.CLI.RequestTimeout = time.Minute
	f := floor.Start(c)
	s := scenario{recordedTraffic(len(c.Members)), c, t.TempDir(), fixture.ReadPage(t, guide).WithoutCounts()}
	s.mustStep("record", s.record)
	c.Step("suggest names the dashboard", func(c *fixture.Cluster) {
		c.MustKith("policy suggest -A --by namespace --ingress "+floor.NodeCIDRFlags(c), 0, floor.DashboardNote)
	})
	s.mustStep("isolate ingress", s.followWithoutOutage("1."))

	s.mustStep("create a namespace", f.CreateNamespace)
	c.MustApply(laterIngress)
	f.CheckIngress = checkLaterIngress
	s.mustStep("clients", f.CheckClients)
	c.Step("DNS with hostNetwork", f.CheckHostNetworkDNS)
	c.Step("repair", func(c *fixture.Cluster) { f.CheckRepair(c, floor.NodeCIDRFlags(c)) })
	c.Step("kith why --suggest", f.CheckWhySuggestion)
	c.Step("a chart's stricter policy", f.CheckChartPolicy)
	c.Step("failover with a team's policy", f.CheckFailoverWithTeamPolicy)
	c.Step("the add-ons work", s.requireSettled)
	c.Must(c.CheckNoDisagreement(t.Context(), ""))

	s.page = s.page.Replace(" -f egress.yaml -f workloads.yaml", "") // the guide says to omit the steps that were not taken
	s.undo()
	c.Step("the floor is gone", f.CheckUndone)
}

func checkLaterIngress(c *fixture.Cluster) error {
	body, err := get(c, recordedClient, "http://later.example.com/hostname")
	if err != nil {
		return err
	}
	return fixture.Contains(body, "web-")
}
