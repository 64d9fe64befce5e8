//go:build e2e

package policylint

import (
	"context"
	"fmt"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// externalPort is the port of a server on the lab's external host.
const externalPort = "8081"

// addresses holds the IPs that depend on the cluster.
type addresses struct {
	apiService, kubernetesService, worker, external string
}

// workload takes a namespace, a name and a node. It declares no connection until a case creates its ConfigMap or binds
// a role to its ServiceAccount.
const workload = `---
apiVersion: v1
kind: ServiceAccount
metadata: {namespace: %[1]s, name: %[2]s}
---
apiVersion: apps/v1
kind: Deployment
metadata: {namespace: %[1]s, name: %[2]s}
spec:
  selector: {matchLabels: {app: %[2]s}}
  template:
    metadata: {labels: {app: %[2]s}}
    spec:
      nodeName: %[3]s
      serviceAccountName: %[2]s
      dnsConfig: {options: [{name: timeout, value: "1"}, {name: attempts, value: "1"}]}
      containers:
      - name: main
        image: "` + artifacts.BusyboxImage + `"
        command: [httpd, -f, -p, "8080"]
        ports: [{name: http, containerPort: 8080}]
        envFrom: [{configMapRef: {name: %[2]s, optional: true}}]
`

const apiService = `
apiVersion: v1
kind: Service
metadata: {name: api, namespace: shop}
spec: {selector: {app: api}, ports: [{name: www, port: 80, targetPort: 8080}]}
`

// createApplication creates what all cases share. The pods of shop are not on the API server's node, because no policy
// denies traffic from a node to its own pods. edge/client represents an ingress controller or a scraper.
func createApplication(c *fixture.Cluster) addresses {
	c.MustKubectl("create", "namespace", "shop")
	c.MustKubectl("create", "namespace", "edge")
	c.MustKubectl("-n", "shop", "create", "rolebinding", "tenant", "--clusterrole=view", "--user=tenant")
	c.MustApply(apiService + fmt.Sprintf(workload, "shop", "web", c.NodeName(1)) + fmt.Sprintf(workload, "shop", "api", c.NodeName(1)) +
		fmt.Sprintf(workload, "edge", "client", c.NodeName(0)))

	server := c.OutsideCommand(c.T.Context(), "busybox", "httpd", "-f", "-p", externalPort, "-h", c.T.TempDir())
	c.Must(server.Start())
	c.T.Cleanup(func() { _ = server.Wait() }) // the end of the test's context kills the server
	return addresses{
		apiService:        c.MustKubectl("-n", "shop", "get", "service", "api", "-o", "jsonpath={.spec.clusterIP}"),
		kubernetesService: c.APIClusterIP().String(),
		worker:            c.Members[1].Addresses[0].String(),
		external:          c.OutsideAddresses()[0].String(),
	}
}

// createForTest creates objects, and deletes them when the subtest ends.
func createForTest(c *fixture.Cluster, manifest string) {
	c.T.Helper()
	if manifest == "" {
		return
	}
	file := fixture.WriteTempFile(c.T, manifest)
	c.MustKubectl("create", "-f", file)
	c.T.Cleanup(func() {
		_, err := c.Kubectl(context.Background(), "delete", "-f", file)
		c.Must(err)
	})
}
