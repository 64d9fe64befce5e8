package floor

import (
	"fmt"

	"github.com/kithnet/kith/e2e/artifacts"
)

const idleContainers = `containers: [{name: idle, image: "` + artifacts.PauseImage + `"}]`

// serverContainers serve the pod's name at /hostname. They have no probes, so only the test's packets reach them.
func serverContainers() string {
	return fmt.Sprintf(`containers: [{name: main, image: %q, ports: [{containerPort: %d}],
    command: [sh, -ec, "httpd -p %d; exec httpd -f -p %[2]d -h /etc"]}]`, artifacts.BusyboxImage, serverPort, electionPort)
}

// namespaceManifest is a namespace with the ServiceAccount app. A pod in the same manifest cannot use the default
// account, which a controller creates a moment later.
func namespaceManifest(name string) string {
	return fmt.Sprintf(`---
{apiVersion: v1, kind: Namespace, metadata: {name: %s}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: app, namespace: %[1]s}, automountServiceAccountToken: false}
`, name)
}

// idleDeployment is a namespace with one Deployment.
func idleDeployment(namespace, name string) string {
	return namespaceManifest(namespace) + fmt.Sprintf(`---
apiVersion: apps/v1
kind: Deployment
metadata: {name: %[2]s, namespace: %[1]s}
spec:
  selector: {matchLabels: {app: %[2]s}}
  template:
    metadata: {labels: {app: %[2]s}}
    spec: {serviceAccountName: app, terminationGracePeriodSeconds: 0, %[3]s}
`, namespace, name, idleContainers)
}

// roleManifest lets the operator create StatefulSets in all namespaces, and the dashboard do everything.
const roleManifest = `---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: operator}
rules: [{apiGroups: [apps], resources: [statefulsets], verbs: [get, list, watch, create, update, delete]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: operator}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: operator}
subjects: [{kind: ServiceAccount, name: app, namespace: operators}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: dashboard}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: app, namespace: console}]
`

// membersManifest is a stand-in for a database.
func membersManifest() string {
	return namespaceManifest(olderNamespace) + fmt.Sprintf(`---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: %s}
spec:
  replicas: 2
  podManagementPolicy: Parallel
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec: {serviceAccountName: app, terminationGracePeriodSeconds: 0, %s}
`, olderNamespace, serverContainers())
}

// podManifest is a pod whose name is its label app and the name of its node. spec has at least its containers.
func podManifest(namespace, app, node, spec string) string {
	return fmt.Sprintf(`---
apiVersion: v1
kind: Pod
metadata: {name: %[2]s-%[3]s, namespace: %[1]s, labels: {app: %[2]s}}
spec: {nodeName: %[3]s, serviceAccountName: app, terminationGracePeriodSeconds: 0, %[4]s}
`, namespace, app, node, spec)
}

func hostNetworkPod(namespace, node string) string {
	return podManifest(namespace, "host", node, "hostNetwork: true, "+idleContainers)
}

func serviceManifest() string {
	return fmt.Sprintf(`---
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: %s}, spec: {type: NodePort, ipFamilyPolicy: PreferDualStack,
  selector: {app: web}, ports: [{port: 80, targetPort: %d, nodePort: %d}]}}
`, Namespace, serverPort, nodePort)
}

// chartPolicy admits only the pods with a client label to the servers.
const chartPolicy = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: chart, namespace: ` + Namespace + `}
spec:
  podSelector: {matchLabels: {app: web}}
  ingress: [{from: [{podSelector: {matchLabels: {web-client: "true"}}}]}]
`

// teamPolicy admits the client to the members' serverPort.
const teamPolicy = `
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: front-to-db, namespace: ` + olderNamespace + `}
spec:
  podSelector: {matchLabels: {app: db}}
  ingress: [{from: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: front}}}], ports: [{port: 8080}]}]
`
