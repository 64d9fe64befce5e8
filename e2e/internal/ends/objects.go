package ends

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/internal/ends/tcpend"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// The peers. Subjects under default deny have their own two pods, with isolatedPrefix.
const (
	nearPod, farPod   = "near-pod", "far-pod"
	nearNode, farNode = "near-node", "far-node" // hostNetwork pods
	outside           = "outside"
	isolatedPrefix    = "isolated-"
)

// servicePort differs from tcpend.Port. With IPVS a ClusterIP is an address of the node, so an early connection would
// otherwise reach the hostNetwork pod.
const servicePort = 80

// workload is a pod that runs tcpend, with its Service and the policy that allows its traffic.
type workload struct {
	app                   string
	node                  int
	isolated, hostNetwork bool
	exitDelay             time.Duration
	// smallBuffers limits the default receive buffer of the pod's sockets to 8 KB.
	smallBuffers bool
	// sidecar is the shell script of an optional second container, which has Debian's programs.
	sidecar string
}

// debianImage has no programs of its own. It links to those of a directory that is mounted at /debian.
const debianImage = "docker.io/kithnet/e2e-debian:local"

func (r *run) workloads() []workload {
	near, far := r.Node, 1-r.Node
	all := []workload{
		{app: nearPod, node: near}, {app: nearNode, node: near, hostNetwork: true},
		{app: farPod, node: far}, {app: farNode, node: far, hostNetwork: true},
	}
	if r.hasIsolatedSubject() {
		all = append(all, workload{app: isolatedPrefix + nearPod, node: near, isolated: true}, workload{app: isolatedPrefix + farPod, node: far, isolated: true})
	}
	for _, s := range r.subjects {
		all = append(all, workload{app: string(s.event), node: near, isolated: s.isolated, exitDelay: s.exitDelay})
	}
	return all
}

func (r *run) hasIsolatedSubject() bool {
	return slices.ContainsFunc(r.subjects, func(s *subject) bool { return s.isolated })
}

func (r *run) peerPod(s *subject, name string) *process {
	if s.isolated {
		name = isolatedPrefix + name
	}
	return r.processes[name]
}

func (r *run) object(apiVersion, kind, name, spec string) string {
	return fmt.Sprintf("---\n{apiVersion: %s, kind: %s, metadata: {name: %s, namespace: %s}, spec: {%s}}\n", apiVersion, kind, name, r.namespace, spec)
}

func (r *run) networkPolicy(name, spec string) string {
	return r.object("networking.k8s.io/v1", "NetworkPolicy", name, spec)
}

func (r *run) manifests(w workload) (all string) {
	if w.isolated {
		peers := "{podSelector: {matchLabels: {access: granted}}}"
		for _, prefix := range hostPrefixes(slices.Concat(r.OutsideAddresses(), r.gatewayDestinations())) {
			peers += fmt.Sprintf(", {ipBlock: {cidr: %q}}", prefix)
		}
		all += r.networkPolicy(w.app, fmt.Sprintf("podSelector: {matchLabels: {app: %s, access: granted}}, ingress: [{from: [%s]}], egress: [{to: [%[2]s]}]", w.app, peers))
	}
	if !w.hostNetwork {
		all += r.object("v1", "Service", w.app,
			fmt.Sprintf("type: NodePort, ipFamilyPolicy: PreferDualStack, selector: {app: %s}, ports: [{port: %d, targetPort: %d}]", w.app, servicePort, tcpend.Port))
	}
	gracePeriod := 30
	if Event(w.app) == NoGracePeriod {
		gracePeriod = 0
	}
	var sysctl, sidecar, volume string
	if w.smallBuffers {
		sysctl = "{name: net.ipv4.tcp_rmem, value: 4096 8192 8192}"
	}
	if w.sidecar != "" {
		sidecar = fmt.Sprintf(`{name: sidecar, image: %q, command: [/bin/dash, -ec, %q], resources: {requests: {cpu: 100m}},
      volumeMounts: [{name: debian, mountPath: /debian, readOnly: true}]}`, debianImage, w.sidecar)
		volume = fmt.Sprintf("{name: debian, hostPath: {path: %q}}", r.debianTree)
	}
	// Without a CPU request, a busy node would starve the application, which would then see its resets late.
	pod := fmt.Sprintf(`metadata: {name: %s, namespace: %s, labels: {app: %[1]s, access: granted, isolated: "%[3]t"}},
  spec: {nodeName: %s, hostNetwork: %t, automountServiceAccountToken: false, terminationGracePeriodSeconds: %d,
    containers: [{name: tcpend, image: %q, args: ["-exit-delay=%s"], stdin: true, resources: {requests: {cpu: 10m}}}, %s],
    volumes: [%s], securityContext: {sysctls: [%s]}}`,
		w.app, r.namespace, w.isolated, r.NodeName(w.node), w.hostNetwork, gracePeriod, artifacts.TCPEndImage, w.exitDelay, sidecar, volume, sysctl)
	if Event(w.app) == Replacement {
		return all + r.object("apps/v1", "StatefulSet", w.app, fmt.Sprintf("selector: {matchLabels: {app: %s}}, template: {%s}", w.app, pod))
	}
	return all + "---\n{apiVersion: v1, kind: Pod, " + pod + "}\n"
}

func hostPrefixes(ips []netip.Addr) (all []netip.Prefix) {
	for _, ip := range ips {
		all = append(all, netip.PrefixFrom(ip, ip.BitLen()))
	}
	return all
}

// gatewayDestinations returns the external host's IPs that pods reach through the gateway.
func (r *run) gatewayDestinations() []netip.Addr { return r.SpareAddresses(35 + r.Node) }

func (r *run) createGateway() {
	for _, ip := range r.gatewayDestinations() {
		_, err := r.OutsideRun(r.T.Context(), "ip", "address", "replace", ip.String(), "dev", "eth0", "preferred_lft", "0")
		r.Must(err)
	}
	list := func(values any) []byte {
		text, err := json.Marshal(values)
		r.Must(err)
		return text
	}
	gateway := r.Members[1-r.Node]
	r.MustApply(r.object("kith.network/v1alpha1", "EgressGateway", r.namespace,
		fmt.Sprintf("subject: {namespaces: {matchLabels: {kubernetes.io/metadata.name: %s}}}, destinations: %s, nodes: [%s], addresses: %s",
			r.namespace, list(hostPrefixes(r.gatewayDestinations())), gateway.Name, list(gateway.Addresses))))
	r.deleteAtEnd("egressgateway", r.namespace)
	r.KubectlWithTimeout("wait", "--for=condition=Enforced", "egressgateway", r.namespace)
}

func (r *run) deleteAtEnd(args ...string) {
	r.T.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), fixture.WaitTimeout)
		defer cancel()
		_, err := r.Kubectl(ctx, append([]string{"-n", r.namespace, "delete"}, args...)...)
		r.Must(err)
	})
}

func (r *run) createNamespace() {
	r.MustKubectl("create", "namespace", r.namespace)
	r.deleteAtEnd("--wait=false", "namespace", r.namespace)
	// Wait for these objects, because the next scenario needs the nodes' port, and may need a cluster without policies.
	r.deleteAtEnd("--all", "statefulsets,pods,networkpolicies")
}

// denyByDefault selects the isolated workloads.
func (r *run) denyByDefault() {
	r.MustApply(r.networkPolicy("default-deny", `podSelector: {matchLabels: {isolated: "true"}}, policyTypes: [Ingress, Egress]`))
}

func (r *run) startProcesses() {
	r.createNamespace()
	if r.Gateway {
		r.createGateway()
	}
	if r.hasIsolatedSubject() {
		r.denyByDefault()
	}
	r.startOutside()
	r.startPods(r.workloads()...)
	for _, s := range r.subjects {
		s.process = r.processes[string(s.event)]
	}
	r.processes[nearNode].send(r.Cluster, tcpend.Command{Verb: tcpend.WatchLinks})
}

func (r *run) startOutside() {
	program, err := r.Builder.Program(r.T.Context(), "tcpend")
	r.Must(err)
	r.processes[outside] = &process{name: outside, ips: r.OutsideAddresses()}
	r.processes[outside].start(r.Cluster, r.OutsideCommand(r.T.Context(), program))
}

func (r *run) startPods(workloads ...workload) {
	var manifests strings.Builder
	for _, w := range workloads {
		manifests.WriteString(r.manifests(w))
	}
	r.MustApply(manifests.String())
	for _, pod := range r.awaitRunningPods(len(workloads)) {
		p := &process{name: pod.Name, ips: podIPs(pod)}
		p.start(r.Cluster, exec.CommandContext(r.T.Context(), r.Set.Bin("kubectl"), "--kubeconfig", r.Kubeconfig(), "-n", r.namespace, "attach", "-qi", "-c", "tcpend", pod.Name))
		r.processes[pod.Labels["app"]] = p
	}
	var services corev1.ServiceList
	r.Must(json.Unmarshal([]byte(r.kubectl("get", "services", "--field-selector=spec.type=NodePort", "-o", "json")), &services))
	for _, service := range services.Items {
		p := r.processes[service.Name]
		p.nodePort = uint16(service.Spec.Ports[0].NodePort)
		for _, ip := range service.Spec.ClusterIPs {
			p.clusterIPs = append(p.clusterIPs, netip.MustParseAddr(ip))
		}
	}
	for _, p := range r.processes {
		p.awaitReady(r.Cluster)
	}
}

func podIPs(pod corev1.Pod) (ips []netip.Addr) {
	for _, ip := range pod.Status.PodIPs {
		ips = append(ips, netip.MustParseAddr(ip.IP))
	}
	return ips
}

func (r *run) awaitRunningPods(want int) (pods []corev1.Pod) {
	fixture.Poller{Timeout: r.Poller.Timeout, Interval: time.Second}.Await(r.T, fmt.Sprint(want, " pods run"), func() error {
		var list corev1.PodList
		r.Must(json.Unmarshal([]byte(r.kubectl("get", "pods", "--field-selector=status.phase=Running", "-o", "json")), &list))
		if pods = list.Items; len(pods) != want {
			return fmt.Errorf("got %d", len(pods))
		}
		return nil
	})
	return pods
}
