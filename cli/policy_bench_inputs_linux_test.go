package cli

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

// repositoryShape describes generated inputs. Each workload connects to three others, and has a policy for each direction.
type repositoryShape struct {
	name         string
	perNamespace int
	hasOwnPorts  bool // each workload listens on a port of its own
	hasHub       bool // every workload connects to the first one
	hasDenials   bool // nine in ten workloads have the wrong port in their ingress rules
	hasIPBlocks  bool // each workload also has external servers and clients
	sharesURLs   bool // all workloads read one ConfigMap, which has the URL of each
}

func repositoryShapes() []repositoryShape {
	const all = 1 << 30
	return []repositoryShape{
		{name: "small-namespaces", perNamespace: 10, hasOwnPorts: true},
		{name: "one-namespace", perNamespace: all},
		{name: "denials", perNamespace: all, hasDenials: true},
		{name: "ip-blocks", perNamespace: 50, hasIPBlocks: true},
		{name: "hub", perNamespace: 10, hasHub: true},
		{name: "shared-config", perNamespace: all, sharesURLs: true},
	}
}

// files returns the inputs of benchCommands by name. In changed.yaml, every tenth workload has lost a client.
func (s repositoryShape) files(workloads int) map[string][]byte {
	files := benchFiles{"workloads.yaml": []byte(nodeManifests(5)), "expected.txt": []byte("* * * deny\n"), "none.yaml": nil}
	servers, clients := make([][]flow.Endpoint, workloads), make([][]flow.Endpoint, workloads)
	var urls []string
	for i := range workloads {
		targets := []int{(i + 1) % workloads, (i + 2) % workloads, (i + 17) % workloads}
		if s.hasHub && i > 0 {
			targets[2] = 0
		}
		for _, j := range targets {
			servers[i], clients[j] = append(servers[i], s.pod(j)), append(clients[j], s.pod(i))
		}
		if s.hasIPBlocks {
			for n := range 3 {
				host := flow.Endpoint{Address: netip.AddrFrom4([4]byte{byte(20 + n), byte(i / 200), byte(i % 200), 1}), Port: 443}
				servers[i], clients[i] = append(servers[i], host), append(clients[i], host)
			}
		}
		urls = append(urls, fmt.Sprintf("APP%d_URL: 'http://app%[1]d'", i))
	}
	if s.sharesURLs {
		files.add("workloads.yaml", lintObject("v1", "ConfigMap", "team0/urls", "data: {"+strings.Join(urls, ", ")+"}"))
	}
	for i := range workloads {
		p := s.pod(i)
		s.addWorkload(files, p, servers[i][0])
		files.addTraffic(p, clients[i], servers[i])
		if s.hasDenials && i%10 != 1 {
			p.Port++
		}
		files.addPolicies("policies.yaml", p, clients[i], servers[i])
		files.addForeignPolicies(p, clients[i], servers[i])
		if i%10 == 0 {
			clients[i] = clients[i][1:]
		}
		files.addPolicies("changed.yaml", p, clients[i], servers[i])
	}
	return files
}

// pod returns the pod and the listening port of workload i. Every fifth workload is a StatefulSet.
func (s repositoryShape) pod(i int) flow.Endpoint {
	app := fmt.Sprint("app", i)
	p := flow.Endpoint{Address: netip.AddrFrom4([4]byte{10, 244, byte(1 + i%5), byte(10 + i/5)}), Port: 8000}
	p.Owner = &flow.Owner{Namespace: fmt.Sprint("team", i/s.perNamespace), Node: fmt.Sprint("n", 1+i%5)}
	p.Pod, p.Labels = app+"-7d-x", map[string]string{"app": app, "pod-template-hash": "7d"}
	if i%5 == 4 {
		p.Pod, p.Labels = app+"-0", map[string]string{"app": app, "statefulset.kubernetes.io/pod-name": app + "-0"}
	}
	if s.hasOwnPorts {
		p.Port += uint16(i)
	}
	return p
}

// addWorkload adds the controller, the Service and the Pod of p, which has the URL of a server.
func (s repositoryShape) addWorkload(f benchFiles, p, server flow.Endpoint) {
	kind, app, _ := strings.Cut(flow.InferWorkload(p.Pod, p.Labels), "/")
	podLabels, _ := json.Marshal(p.Labels)
	env := fmt.Sprintf("env: [{name: URL, value: 'http://%s.%s.svc'}]", server.Labels["app"], server.Namespace)
	if s.sharesURLs {
		env = "envFrom: [{configMapRef: {name: urls}}]"
	}
	containers := fmt.Sprintf("containers: [{name: c, ports: [{name: http, containerPort: %d}], %s}]", p.Port, env)
	f.add("workloads.yaml", lintObject("apps/v1", kind, p.Namespace+"/"+app, "spec: {template: {metadata: {labels: {app: "+app+"}}, spec: {"+containers+"}}}"))
	f.add("workloads.yaml", lintObject("v1", "Service", p.Namespace+"/"+app, "spec: {selector: {app: "+app+"}, ports: [{port: 80, targetPort: http}]}"))
	f.add("pods.yaml", lintObject("v1", "Pod", p.Namespace+"/"+p.Pod+", labels: "+string(podLabels),
		fmt.Sprintf("spec: {nodeName: %s, %s}, status: {podIPs: [{ip: %s}]}", p.Node, containers, p.Address)))
}

// benchFiles holds the text of files by name.
type benchFiles map[string][]byte

func (f benchFiles) add(name, text string) { f[name] = append(f[name], text...) }

// addTraffic adds the flow records and the expected verdicts of p.
func (f benchFiles) addTraffic(p flow.Endpoint, clients, servers []flow.Endpoint) {
	record := func(direction flow.Direction, from, to flow.Endpoint) {
		line, _ := json.Marshal(flow.Record{Time: time.Unix(1e9, 0), Node: p.Node, Direction: direction, Verdict: flow.Allowed, Protocol: "TCP", Count: 5, Source: from, Destination: to})
		f.add("flows.json", string(line)+"\n")
	}
	for _, server := range servers {
		record(flow.Egress, p, server)
	}
	for _, client := range clients {
		record(flow.Ingress, client, p)
		if client.Owner != nil {
			f.add("expected.txt", fillIn("$NS/$APP ", client)+fillIn("$NS/$APP $PORT allow\n", p))
		}
	}
	f.add("expected.txt", fillIn("$NS/$APP $NS/$APP * allow\n", p))
}

func (f benchFiles) addPolicies(file string, p flow.Endpoint, clients, servers []flow.Endpoint) {
	const (
		pod   = "[{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: $NS}}, podSelector: {matchLabels: {app: $APP}}}], ports: [{port: $PORT}]}"
		block = "[{ipBlock: {cidr: $CIDR}}], ports: [{port: $PORT}]}"
		dns   = "{to: [{namespaceSelector: {}}], ports: [{port: 53, protocol: UDP}, {port: 53}]}"
	)
	name, subject := fillIn("$NS/$APP", p), fillIn("podSelector: {matchLabels: {app: $APP}}, ", p)
	f.add(file, lintPolicy(name+"-in", subject+"ingress: ["+rulesFor(clients, p.Port, "{from: "+pod, "{from: "+block)+"]"))
	f.add(file, lintPolicy(name+"-out", subject+"policyTypes: [Egress], egress: ["+rulesFor(servers, 0, "{to: "+pod, "{to: "+block)+", "+dns+"]"))
}

// addForeignPolicies adds the policies of p in the formats that convert reads.
func (f benchFiles) addForeignPolicies(p flow.Endpoint, clients, servers []flow.Endpoint) {
	const (
		calicoPod   = `{namespaceSelector: "kubernetes.io/metadata.name == '$NS'", selector: "app == '$APP'"`
		calicoAllow = "{action: Allow, protocol: TCP, "
		ciliumPod   = "Endpoints: [{matchLabels: {io.kubernetes.pod.namespace: $NS, app: $APP}}]"
		ciliumPorts = ", toPorts: [{ports: [{port: '$PORT', protocol: TCP}]}]}"
		adminPod    = "{pods: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: $NS}}, podSelector: {matchLabels: {app: $APP}}}}"
		adminPorts  = "], ports: [{portNumber: {protocol: TCP, port: $PORT}}]}"
	)
	name := fillIn("$NS/$APP", p)
	f.add("calico.yaml", lintObject("projectcalico.org/v3", "NetworkPolicy", name, fmt.Sprintf(`spec: {selector: "app == '%s'", ingress: [%s], egress: [%s]}`, p.Labels["app"],
		rulesFor(clients, p.Port, calicoAllow+"source: "+calicoPod+"}, destination: {ports: [$PORT]}}", calicoAllow+"source: {nets: [$CIDR]}, destination: {ports: [$PORT]}}"),
		rulesFor(servers, 0, calicoAllow+"destination: "+calicoPod+", ports: [$PORT]}}", calicoAllow+"destination: {nets: [$CIDR], ports: [$PORT]}}"))))
	f.add("cilium.yaml", lintObject("cilium.io/v2", "CiliumNetworkPolicy", name, fmt.Sprintf("spec: {endpointSelector: {matchLabels: {app: %s}}, ingress: [%s], egress: [%s]}", p.Labels["app"],
		rulesFor(clients, p.Port, "{from"+ciliumPod+ciliumPorts, "{fromCIDR: [$CIDR]"+ciliumPorts),
		rulesFor(servers, 0, "{to"+ciliumPod+ciliumPorts, "{toCIDR: [$CIDR]"+ciliumPorts))))
	f.add("admin.yaml", fillIn("---\n{apiVersion: policy.networking.k8s.io/v1alpha1, kind: AdminNetworkPolicy, metadata: {name: $APP}, spec: {priority: 10, subject: "+adminPod, p)+
		", egress: ["+rulesFor(servers, 0, "{action: Allow, to: ["+adminPod+adminPorts, "{action: Allow, to: [{networks: [$CIDR]}"+adminPorts)+"]}}\n")
}

// rulesFor returns a rule for each peer, from the template for a pod or for an external host. A port of 0 means the
// peer's port.
func rulesFor(peers []flow.Endpoint, port uint16, pod, host string) string {
	var rules []string
	for _, peer := range peers {
		if port != 0 {
			peer.Port = port
		}
		if peer.Owner != nil {
			rules = append(rules, fillIn(pod, peer))
		} else {
			rules = append(rules, fillIn(host, peer))
		}
	}
	return strings.Join(rules, ", ")
}

// fillIn replaces the variables in a template with the values of p.
func fillIn(template string, p flow.Endpoint) string {
	values := []string{"$PORT", fmt.Sprint(p.Port), "$CIDR", netip.PrefixFrom(p.Address, 24).Masked().String()}
	if p.Owner != nil {
		values = append(values, "$NS", p.Namespace, "$APP", p.Labels["app"])
	}
	return strings.NewReplacer(values...).Replace(template)
}
