package cli

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/kithnet/kith/policy/lint"
)

const lintAnyDNS = "{ports: [{port: 53, protocol: UDP}]},"

func lintVariable(name, value string) string {
	return lintApp("web", "env: [{name: "+name+", value: '"+value+"'}]")
}

func lintAsJob(deployment string) string {
	return strings.NewReplacer("apps/", "batch/", "Deployment", "Job", "web", "job").Replace(deployment)
}

// lintSharedURL returns a ConfigMap with the URL of a server that reads it too, and the container of another reader.
func lintSharedURL() (objects, reader string) {
	reader = "envFrom: [{configMapRef: {name: c}}]"
	return lintObject("v1", "ConfigMap", "c", "data: {CART_URL: 'http://cart'}") + lintApp("cart", reader) +
		lintObject("v1", "Service", "cart", "spec: {selector: {app: cart}, ports: [{port: 80}]}"), reader
}

// lintBothProtocols returns a server whose Service has one port for TCP and UDP, and its policy.
func lintBothProtocols(name string, port int, serviceType, rule string) string {
	ports := fmt.Sprintf("[{name: t, port: %d}, {name: u, port: %[1]d, protocol: UDP}]", port)
	return strings.ReplaceAll(lintApp(name, ""), ": "+name+"}}, spec: {serviceAccountName: "+name, ": both}}, spec: {serviceAccountName: both") +
		lintObject("v1", "Service", name, "spec: {type: "+serviceType+", selector: {app: both}, ports: "+ports+"}") +
		lintPolicy(name, "podSelector: {matchLabels: {app: both}}, ingress: ["+rule+"]")
}

func TestLintReportsDeniedAddressesAndItsEditsFixThem(t *testing.T) {
	closed, out := lintPolicy("closed", "podSelector: {}"), lintWebEgress
	shared, reader := lintSharedURL()
	dnsIn := func(namespace string) string {
		return out("{to: [" + lintNamespacePeer(namespace) + "], ports: [{port: 53, protocol: UDP}]}")
	}
	logs := func(ports string) string { return lintBothProtocols("logs", 514, "ClusterIP", "{ports: ["+ports+"]}") }
	for _, tt := range []lintCase{
		{"ConfigMap that the server reads too", shared + lintApp("web", reader) + closed, lint.AddressDenied},
		{"ConfigMap that only the server reads", shared + closed, ""},
		{"ConfigMap that the server and its migration read", shared + lintAsJob(lintApp("web", reader)) + closed, ""},
		{"ConfigMap with a client behind a typo", shared + lintApp("a", reader) + lintApp("web", reader) +
			lintPolicy("p", "podSelector: {matchLabels: {app: cart}}, ingress: [{from: [{podSelector: {matchLabels: {app: wbe}}}]}]"), lint.SelectorMatchesNone},
		{"resolver in an allowed namespace", lintVariable("UPSTREAM", "unbound.infra.svc") + dnsIn("infra") + lintPolicy("p", "podSelector: {}, egress: ["+lintAnyDNS+"], policyTypes: [Egress]"), ""},
		{"resolver with DNS to anywhere", lintVariable("RESOLVER", "unbound.infra.svc") + out(lintAnyDNS), ""},
		{"cluster's resolver", lintVariable("A", "kube-dns.kube-system.svc") + dnsIn("kube-system"), ""},
		{"image service", lintVariable("IMAGE_SERVICE_URL", "http://api") + closed, lint.AddressDenied},
		{"secret service", lintVariable("SECRET_SERVICE_HOST", "api") + closed, lint.AddressDenied},
		{"external API in arguments", lintApp("web", "args: ['--external-api-url=http://api']") + closed, lint.AddressDenied},
		{"image", lintVariable("IMAGE_URL", "api:80/app") + closed, ""},
		{"link word inside another word", lintVariable("DATABASE_URL", "https://db.shop.net") + out(lintAnyDNS), lint.AddressDenied},
		{"TCP port twice", lintClient("logs:514") + logs("{port: 514}, {port: 514}"), lint.AddressDenied},
		{"TCP port twice at egress", lintClient("logs:514") + lintBothProtocols("logs", 514, "ClusterIP", "{}") + out(lintAnyDNS+"{ports: [{port: 514}, {port: 514}]}"), lint.AddressDenied},
		{"UDP in the URL", lintClient("udp://logs:514") + logs("{port: 514}"), lint.AddressDenied},
		{"TCP that may suffice", lintClient("logs:514") + logs("{port: 514}"), ""},
		{"both protocols", lintClient("logs:514") + logs("{port: 514}, {port: 514, protocol: UDP}"), ""},
		{"address of a DNS server", lintClient("names:53") + lintBothProtocols("names", 53, "ClusterIP", "{ports: [{port: 53}]}"), lint.AddressDenied},
		{"load balancer without UDP", lintBothProtocols("game", 7777, "LoadBalancer", "{ports: [{port: 7777}]}"), lint.RouteDenied},
		{"cluster's DNS server without UDP", lintBothProtocols("kube-system/kube-dns", 53, "ClusterIP", "{ports: [{port: 53}]}"), lint.DNSDenied},
		{"DNS rule with the TCP port twice", lintApp("web", "") + out("{ports: [{port: 53}, {port: 53}]}"), lint.DNSDenied},
	} {
		t.Run(tt.name, func(t *testing.T) {
			input := lintServer() + tt.input
			var codes []string
			for _, f := range lintFindings(t, input) {
				codes = append(codes, string(f.Code))
				checkLintEdits(t, input, f)
			}
			if got := strings.Join(codes, " "); got != string(tt.want) {
				t.Errorf("got the codes %q, want %q", got, tt.want)
			}
		})
	}
}

func TestLintSuggestsNoEditForAnUnknownPort(t *testing.T) {
	for _, input := range []string{
		lintVariable("DB_HOST", "db.data.svc") + lintWebEgress(lintAnyDNS),
		lintApp("web", "") + lintWebEgress(lintAnyDNS+"{to: ["+lintNamespacePeer("data")+"]}") + lintPolicy("data/closed", "podSelector: {}"),
	} {
		if found := lintFindings(t, input); len(found) != 1 || len(found[0].Edits) > 0 || found[0].Advice == "" {
			t.Errorf("got %v, want one finding with advice and no edit", found)
		}
	}
}

func TestLintAddsUDPToTheRuleThatLimitsALoadBalancersClients(t *testing.T) {
	found := lintFindings(t, lintBothProtocols("game", 7777, "LoadBalancer", "{from: [{ipBlock: {cidr: 192.0.2.0/24}}], ports: [{port: 7777}]}"))
	if want := "/spec/ingress/0/ports/-"; len(found) == 0 || len(found[0].Edits) != 1 || found[0].Edits[0].Path != want {
		t.Errorf("got %v, want an edit of %s", found, want)
	}
}

func TestLintListsSkippedAddressesOnlyIfAPolicyMayDenyThem(t *testing.T) {
	closed, onlyDNS := lintPolicy("closed", "podSelector: {}"), lintWebEgress(lintAnyDNS)
	admitsWeb := lintPolicy("p", "podSelector: {}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]")
	shared, reader := lintSharedURL()
	for _, tt := range []struct{ name, objects, policy, want string }{
		{"copied to a Job", lintClient("http://api") + lintAsJob(lintClient("http://api")), admitsWeb, "dialed: shop/job (API_URL)"},
		{"proxy", lintApp("web", "env: [{name: A, value: 'https://hunter2.net'}, {name: HTTP_PROXY, value: 'localhost:1'}]"), onlyDNS, "lead: shop/web (A)"},
		{"port that the Service lacks", lintClient("api:81"), closed, "lead: shop/web (API_URL)"},
		{"ExternalName", lintClient("http://pay") + lintObject("v1", "Service", "pay", "spec: {type: ExternalName, externalName: a.net}"), onlyDNS, "lead: shop/web (API_URL)"},
		{"placeholder", lintClient("http://$(API):80"), closed, "lead: shop/web (API_URL)"},
		{"passive setting", lintVariable("CORS_ORIGIN", "http://api"), closed, "dialed: shop/web (CORS_ORIGIN)"},
		{"outside host that may be secret", lintVariable("SECRET_URL", "https://hunter2.net"), onlyDNS, "dialed: shop/web (SECRET_URL)"},
		{"other reader", shared + lintApp("web", reader) + lintApp("worker", reader), admitsWeb, "ConfigMaps: shop/c"},
		{"UDP", lintClient("logs:514") + lintBothProtocols("logs", 514, "ClusterIP", "{}"), lintWebEgress(lintAnyDNS + "{ports: [{port: 514}]}"), "denied: shop/web (API_URL)"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			for policy, want := range map[string]bool{tt.policy: true, lintPolicy("edge/closed", "podSelector: {}"): false} {
				code, stdout, stderr := runKith(t, "policy", "lint", "-o", "json", "-f", lintFile(t, "all.yaml", lintServer()+tt.objects+policy))
				var r lint.Report
				if err := json.Unmarshal([]byte(stdout), &r); err != nil || code != 0 || strings.Contains(stdout, "hunter2") {
					t.Fatalf("got exit code %d, want 0 and no value: %v\n%s%s", code, err, stdout, stderr)
				}
				if got := strings.Contains(strings.Join(r.SkippedChecks, "\n"), tt.want); got != want {
					t.Errorf("got %q, want %q listed: %t", r.SkippedChecks, tt.want, want)
				}
			}
		})
	}
}
