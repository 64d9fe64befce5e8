package cleartext

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const (
	namespace = "cleartext"

	serverPort, hostPort = 9300, 9400
	// exemptPort is SSH's, which is in the default of nodeTraffic.exemptPorts.
	exemptPort = 22
	// The Services of the i-th node's pods have the NodePorts podNodePortBase+i and hostNodePortBase+i.
	podNodePortBase, hostNodePortBase = 30300, 30400
)

// network is a pod's network namespace. It is also the pod's label "network".
type network string

const (
	podNetwork  network = "pod"
	hostNetwork network = "host"
)

// podManifest tolerates every taint, so that the pod starts on a node that is not ready, and is never evicted.
const podManifest = `---
apiVersion: v1
kind: Pod
metadata: {name: %[1]s, namespace: ` + namespace + `, labels: {app: %[1]s, network: %[2]s}}
spec:
  nodeName: %[3]s
  hostNetwork: %[4]t
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 0
  tolerations: [{operator: Exists}]
  containers: [{name: flows, image: %[5]q, %[6]s}]
`

const serviceManifest = `---
apiVersion: v1
kind: Service
metadata: {name: %[1]s, namespace: ` + namespace + `}
spec:
  type: NodePort
  ipFamilyPolicy: PreferDualStack
  selector: {app: %[1]s}
  ports: [{name: tcp, port: %[2]d, nodePort: %[3]d}, {name: udp, protocol: UDP, port: %[2]d, nodePort: %[3]d}]
`

// server is a pod that answers requests, with its Service of the same name. The tests also run their clients in it.
type server struct {
	name            string
	ips, clusterIPs []netip.Addr
	nodePort        int
}

// node is a node with an ordinary server and a hostNetwork server. All lists of IPs have IPv4 first.
type node struct {
	cluster.Node
	pod, host server
}

// testCluster is a cluster with servers on every node.
type testCluster struct {
	*fixture.Cluster
	nodes []*node
}

// newTestCluster creates the namespace and the Services. startServers creates the pods.
func newTestCluster(base *fixture.Cluster) testCluster {
	c := testCluster{Cluster: base}
	manifests := "apiVersion: v1\nkind: Namespace\nmetadata: {name: " + namespace + "}\n"
	for i, member := range c.Members {
		n := &node{
			Node: member,
			pod:  server{name: "pod-" + member.Name, nodePort: podNodePortBase + i},
			host: server{name: "host-" + member.Name, nodePort: hostNodePortBase + i},
		}
		for _, s := range []server{n.pod, n.host} {
			manifests += fmt.Sprintf(serviceManifest, s.name, serverPort, s.nodePort)
		}
		c.nodes = append(c.nodes, n)
	}
	c.MustApply(manifests)
	return c
}

// startServers creates the missing server pods of some nodes, waits until they run, and reads their IPs.
func (c testCluster) startServers(nodes ...*node) {
	podContainer := fmt.Sprintf(`args: [marker-serve, "%d"], ports: [{containerPort: %[1]d, hostPort: %[2]d},
    {containerPort: %[1]d, hostPort: %[2]d, protocol: UDP}]`,
		serverPort, hostPort)
	hostContainer := fmt.Sprintf(`args: [marker-serve, "%d", "%d"]`, serverPort, exemptPort)
	var manifests string
	for _, n := range nodes {
		manifests += n.podManifest(n.pod.name, podNetwork, podContainer) + n.podManifest(n.host.name, hostNetwork, hostContainer)
	}
	c.MustApply(manifests)
	for _, n := range nodes {
		c.KubectlWithTimeout("-n", namespace, "wait", "--for=condition=Ready", "pod/"+n.pod.name, "pod/"+n.host.name)
		for _, s := range []*server{&n.pod, &n.host} {
			s.ips = c.readIPs("pod/"+s.name, "{.status.podIPs[*].ip}")
			s.clusterIPs = c.readIPs("service/"+s.name, "{.spec.clusterIPs[*]}")
		}
	}
}

func (n *node) podManifest(name string, in network, containerFields string) string {
	return fmt.Sprintf(podManifest, name, in, n.Name, in == hostNetwork, artifacts.FlowsImage, containerFields)
}

func (c testCluster) readIPs(object, jsonPath string) (ips []netip.Addr) {
	for text := range strings.FieldsSeq(c.MustKubectl("-n", namespace, "get", object, "-o", "jsonpath="+jsonPath)) {
		ips = append(ips, netip.MustParseAddr(text))
	}
	if len(ips) != len(c.PodCIDRs()) {
		c.T.Fatalf("%s: got the IPs %v, want one of each IP family", object, ips)
	}
	return ips
}
