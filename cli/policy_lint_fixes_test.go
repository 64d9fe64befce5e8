package cli

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/lint"
)

func lintBalancer(fields string) string {
	return lintObject("v1", "Service", "lb", "spec: {type: LoadBalancer, selector: {app: api}, ports: [{port: 80, targetPort: main}], "+fields+"}")
}

const localOffice = officeRanges + ", externalTrafficPolicy: Local"

// lintCasesThatTemptAWideFix returns mistakes whose simplest fix would admit everyone.
func lintCasesThatTemptAWideFix() []lintCase {
	const allIPs = "from: [{ipBlock: {cidr: 0.0.0.0/0}}]"
	in, closed := lintAPIIngress, lintPolicy("closed", "podSelector: {}")
	ingress := lintObject("networking.k8s.io/v1", "Ingress", "i", "spec: {defaultBackend: {service: {name: api, port: {name: http}}}}")
	noEgress := lintPolicy("none", "podSelector: {}, policyTypes: [Egress]")
	return []lintCase{
		{"source ranges", lintBalancer(officeRanges) + closed, lint.RouteDenied},
		{"source ranges with Local", lintBalancer(localOffice) + closed, lint.RouteDenied},
		{"source ranges that contain the pods", lintBalancer(strings.Replace(localOffice, "198.51.100.0/24", "10.0.0.0/8", 1)) + closed, lint.RouteDenied},
		{"source ranges beside a port for everyone", lintBalancer(localOffice) + in("{ports: [{port: 9090}]}"), lint.RouteDenied},
		{"Ingress beside a port for all IPs", ingress + in("{from: [{ipBlock: {cidr: 0.0.0.0/0}}], ports: [{port: 9090}]}"), lint.RouteDenied},
		{"Ingress beside a port for all pods", ingress + in("{from: [{namespaceSelector: {}}], ports: [{port: 9090}]}"), lint.RouteDenied},
		{"undeclared port for everyone", in("{ports: [{port: 5432}]}"), lint.UndeclaredPort},
		{"undeclared port for all IPs", in("{" + allIPs + ", ports: [{port: 5432}]}"), lint.UndeclaredPort},
		{"undeclared port for all pods", in("{from: [{namespaceSelector: {}}], ports: [{port: 5432}]}"), lint.UndeclaredPort},
		{"Service port for all IPs", lintBalancer(localOffice) + in("{"+allIPs+", ports: [{port: 80}]}"), lint.ServicePortInRule},
		{"typo in the subject of a rule for all IPs", closed + lintPolicy("p", "podSelector: {matchLabels: {app: aip}}, ingress: [{"+allIPs+"}]"), lint.SelectorMatchesNone},
		{"omitted type of a rule for all IPs", noEgress + lintPolicy("p", "podSelector: {}, policyTypes: [Ingress], egress: [{to: [{ipBlock: {cidr: 0.0.0.0/0}}]}]"), lint.PolicyTypeMissing},
		{"omitted type of a rule for everyone", noEgress + lintPolicy("p", "podSelector: {}, policyTypes: [Ingress], egress: [{}]"), lint.PolicyTypeMissing},
		{"typo in the subject of a rule for everyone", closed + lintPolicy("p", "podSelector: {matchLabels: {app: aip}}, ingress: [{ports: [{port: 8080}]}]"), lint.SelectorMatchesNone},
	}
}

// unrelatedConnections returns the allowed connections between the pods and two peers that no case names: an outside
// host, and a pod of another namespace.
func unrelatedConnections(c policy.Cluster) (allowed []string) {
	host, intruder := netip.MustParseAddr("203.0.113.200"), netip.MustParseAddr("10.244.250.9")
	pods := slices.Clone(c.Pods)
	c.Namespaces = append(c.Namespaces, identity.Namespace{Name: "den"})
	c.Pods = append(c.Pods, identity.Pod{Namespace: "den", Name: "thief", Addresses: []netip.Addr{intruder}})
	for _, p := range pods {
		for _, unrelated := range []netip.Addr{host, intruder} {
			for _, port := range []uint16{53, 80, 81, 443, 514, 5432, 6443, 7777, 8080, 9090} {
				for _, protocol := range []identity.Protocol{identity.TCP, identity.UDP} {
					if policy.Decide(c, policy.Flow{Source: unrelated, Destination: p.Addresses[0], Protocol: protocol, Port: port}).Allowed {
						allowed = append(allowed, fmt.Sprintf("%s → %s %d/%s", unrelated, p.Key(), port, protocol))
					}
					if policy.Decide(c, policy.Flow{Source: p.Addresses[0], Destination: unrelated, Protocol: protocol, Port: port}).Allowed {
						allowed = append(allowed, fmt.Sprintf("%s → %s %d/%s", p.Key(), unrelated, port, protocol))
					}
				}
			}
		}
	}
	return allowed
}

// checkLintEdits checks that the edits of a finding admit no unrelated peer, and that they fix the mistake unless
// advice remains.
func checkLintEdits(t *testing.T, input string, f lint.Finding) {
	t.Helper()
	if len(f.Edits) == 0 {
		if f.Advice == "" {
			t.Errorf("got neither an edit nor advice for %s", f.Code)
		}
		return
	}
	edited := applyLintEdits(t, input, f.Edits)
	for _, left := range lintFindings(t, edited) {
		t.Errorf("after the edits, got %s: %s", left.Code, left.Message)
	}
	before := unrelatedConnections(readLintedCluster(t, input))
	for _, connection := range unrelatedConnections(readLintedCluster(t, edited)) {
		if !slices.Contains(before, connection) {
			t.Fatalf("the edits %s allow %s, want it to stay denied", compactJSON(f.Edits), connection)
		}
	}
}

func readLintedCluster(t *testing.T, input string) policy.Cluster {
	t.Helper()
	found, err := manifest.Read(manifest.Source{
		Paths: []string{"-"}, Stdin: strings.NewReader(input), PodCIDRs: []netip.Prefix{netip.MustParsePrefix(defaultPodCIDRs)},
	})
	if err != nil {
		t.Fatal(err)
	}
	return found.Cluster
}

func TestLintFixNamesSourceRangesOnlyIfThePolicySeesThem(t *testing.T) {
	lintWith := func(fields string) string {
		return "policy lint -f " + lintFile(t, "all.yaml", lintServer()+lintBalancer(fields)+lintAPIIngress(""))
	}
	checkOutput(t, lintWith(localOffice), exitDifferent, "from: [{ipBlock: {cidr: 198.51.100.0/24}}]")
	checkOutput(t, lintWith(officeRanges), exitDifferent, "kith policy suggest --denied", "!create this policy")
}

func TestLintReportsEachOutsideHostThatNeedsARule(t *testing.T) {
	if found := lintFindings(t, lintClient("https://pay.shop.net,https://mail.shop.net")+lintWebEgress(lintAnyDNS)); len(found) != 2 {
		t.Errorf("got %v, want a finding for each host", found)
	}
}

func TestLintEditsNoPolicyThatAnotherEnvironmentShares(t *testing.T) {
	otherPort := strings.Replace(lintServer(), "port: 80,", "port: 81,", 1)
	for name, shared := range map[string]string{"a new policy": lintAPIIngress(""), "a new rule": lintAPIIngress("{from: [" + lintNamespacePeer("edge") + "]}")} {
		for prodClient, wantEdit := range map[string]bool{lintApp("web", ""): false, lintClient("http://api:81"): true} {
			t.Run(fmt.Sprint(name, " for both: ", wantEdit), func(t *testing.T) {
				code, got := lintTree(t, map[string]string{
					"repo/dev/a.yaml": lintServer() + lintClient("http://api"), "repo/prod/a.yaml": otherPort + prodClient, "repo/policies/p.yaml": shared,
				})
				if hasEdit := strings.Contains(got, "from: [{podSelector"); code != 1 || hasEdit != wantEdit {
					t.Errorf("got exit code %d and an edit: %t, want 1 and %t\n%s", code, hasEdit, wantEdit, got)
				}
			})
		}
	}
}

func TestLintPrintsNoNumberThatMayBeAPassword(t *testing.T) {
	for _, value := range []string{"clickhouse://reporter:48213", "https://reporter:48213/", "db://jo.li:48213", "postgres://api:48213", "db://reporter:5000"} {
		for _, rules := range []string{"", lintAnyDNS} {
			file := lintFile(t, "all.yaml", lintServer()+lintVariable("DSN", value)+lintWebEgress(rules))
			for _, format := range []string{"text", "json"} {
				_, got, _ := runKith(t, "policy", "lint", "-o", format, "-f", file)
				if got = strings.ReplaceAll(got, file, ""); strings.Contains(got, "48213") || strings.Contains(got, "5000") || !strings.Contains(got, "DSN") {
					t.Errorf("%s: got %s, want the setting without the number", value, got)
				}
			}
		}
	}
	for _, value := range []string{"smtp://mailgun.org:587", "ldaps://corp.net:636", "https://stripe.com:8444/v1/charges", "http://payments:8081/v1", "redis://cache:6379", "db://user:secret@reports:48213", "db://reports.data.svc:48213"} {
		checkOutput(t, "policy lint -f "+lintFile(t, "all.yaml", lintVariable("DSN", value)+lintWebEgress(lintAnyDNS)), exitDifferent, "AddressDenied")
	}
}

func TestStrictLintFailsOnAnEmptyListOrACanceledException(t *testing.T) {
	const allBut = "{ipBlock: {cidr: 0.0.0.0/0, except: [%s]}}"
	private, metadata := fmt.Sprintf(allBut, "10.0.0.0/8"), fmt.Sprintf(allBut, "169.254.169.254/32")
	in, out := lintAPIIngress, lintWebEgress
	for _, tt := range []struct{ policies, want string }{
		{in("{from: null, ports: [{port: 8080}]}"), "spec.ingress[0].from"},
		{in("null"), "spec.ingress[0], which"},
		{in("{from: [{podSelector: {}}], ports: [{port: }]}"), "spec.ingress[0].ports[0]"},
		{out("{to: [" + metadata + "]}, {to: [{ipBlock: {cidr: 0.0.0.0/0}}], ports: [{port: 80}]}"), "excludes nothing with 169.254.169.254/32 on some ports"},
		{out("{to: [" + metadata + "], ports: [{port: 443}]}, {to: [{ipBlock: {cidr: 0.0.0.0/0}}], ports: [{port: 80}]}"), ""},
		{lintPolicy("closed", "podSelector: {}, ingress: null"), ""},
		{in("{from: []}"), "spec.ingress[0].from"},
		{out("{to: [" + private + "]}, {to: , ports: [{port: 443}]}"), "spec.egress[1].to"},
		{in("{from: [{podSelector: {}}], ports: null}"), "spec.ingress[0].ports"},
		{in("{ports: [{port: 8080}]}"), ""},
		{out("{to: [" + private + ", " + metadata + "]}"), "excludes nothing with 10.0.0.0/8"},
		{out("{to: [" + private + ", {ipBlock: {cidr: 10.0.0.0/8}}]}"), "excludes nothing with 10.0.0.0/8"},
		{out("{to: ["+metadata+"]}") + lintPolicy("all", "podSelector: {}, policyTypes: [Egress], egress: [{to: ["+private+"]}]"), "excludes nothing with 169.254.169.254/32"},
		{out("{to: [" + private + ", {ipBlock: {cidr: 10.1.0.0/16}}]}"), ""},
		{out("{to: [" + private + "]}, {to: [{ipBlock: {cidr: 10.0.0.0/8}}], ports: [{port: 5432}]}"), ""},
	} {
		args := "policy lint --strict -f " + lintFile(t, "all.yaml", lintServer()+lintApp("web", "")+tt.policies)
		if tt.want == "" {
			checkOutput(t, args, exitReady)
		} else {
			checkOutput(t, args, exitDifferent, "warning: VoidRule", tt.want)
		}
	}
}

func TestLintNeedsARuleForTheAPIServerOnAPodsOwnNode(t *testing.T) {
	input := lintObject("v1", "Pod", "web, labels: {app: web}", "spec: {serviceAccountName: web, containers: [{name: c}]}, status: {hostIP: 192.168.0.1}") +
		lintObject("rbac.authorization.k8s.io/v1", "RoleBinding", "r", "roleRef: {name: view}, subjects: [{kind: ServiceAccount, name: web}]") +
		lintObject("discovery.k8s.io/v1", "EndpointSlice", "default/kubernetes, labels: {kubernetes.io/service-name: kubernetes}",
			"addressType: IPv4, endpoints: [{addresses: [192.168.0.1]}], ports: [{name: https, port: 6443}]")
	checkOutput(t, "policy lint -f "+lintFile(t, "all.yaml", input+lintWebEgress(lintAnyDNS)), exitDifferent, "APIServerDenied", "cidr: 192.168.0.1/32")
}
