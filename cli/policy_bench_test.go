//go:build linux

package cli

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"testing/fstest"
	"time"
)

// BenchmarkPolicyCommands runs commands on 500 workloads and 1,500 policies, each in a process of its own. It reports
// their processor time as a multiple of that of `kith policy check`, and their peak resident memory. The targets are at
// most 10 and 300 MB.
func BenchmarkPolicyCommands(b *testing.B) {
	dir := b.TempDir()
	if err := os.CopyFS(dir, largeRepository()); err != nil {
		b.Fatal(err)
	}
	for _, command := range []struct{ name, args string }{
		{"lint", "lint"},
		{"expect-patterns", "matrix --expect patterns.txt"},
		{"expect-every-pair", "matrix --expect pairs.txt"},
	} {
		b.Run(command.name, func(b *testing.B) {
			var reference, total time.Duration
			var peak int64
			for b.Loop() {
				check, _ := measurePolicyCommand(b, dir, "check --from team0/app0 --to team0/app1 --port 8001")
				used, memory := measurePolicyCommand(b, dir, command.args)
				reference += check
				total += used
				peak = max(peak, memory)
			}
			b.ReportMetric(float64(total)/float64(b.N), "ns/op")
			b.ReportMetric(float64(total)/float64(reference), "x-check")
			b.ReportMetric(float64(peak)/1e6, "peak-MB")
		})
	}
}

// BenchmarkLintSharedConfigMap runs lint on services that all read one ConfigMap, which has the URL of each. It reports
// the processor time for 150 services as a multiple of that for 15. The target is at most 15.
func BenchmarkLintSharedConfigMap(b *testing.B) {
	for _, shape := range []struct{ name, ingress string }{
		{"one-client", "[{from: [{podSelector: {matchLabels: {app: PREVIOUS}}}]}]"},
		{"all-clients", "[{from: [{podSelector: {}}]}]"},
		{"no-client", "[]"},
	} {
		b.Run(shape.name, func(b *testing.B) {
			small, large := servicesWithSharedConfigMap(b, 15, shape.ingress), servicesWithSharedConfigMap(b, 150, shape.ingress)
			var reference, total time.Duration
			for b.Loop() {
				few, _ := measurePolicyCommand(b, small, "lint")
				many, _ := measurePolicyCommand(b, large, "lint")
				reference += few
				total += many
			}
			b.ReportMetric(float64(total)/float64(b.N), "ns/op")
			b.ReportMetric(float64(total)/float64(reference), "x-15-services")
		})
	}
}

// servicesWithSharedConfigMap returns a directory with the manifests of n services. Their findings are silenced, so
// that lint exits with 0.
func servicesWithSharedConfigMap(b *testing.B, n int, ingress string) (dir string) {
	b.Helper()
	template := lintApp("APP", "ports: [{name: web, containerPort: 8080}], envFrom: [{configMapRef: {name: urls}}]") +
		lintObject("v1", "Service", "APP", "spec: {selector: {app: APP}, ports: [{port: 80, targetPort: web}]}") +
		lintPolicy("APP", "podSelector: {matchLabels: {app: APP}}, ingress: "+ingress)
	var all, urls []byte
	for i := range n {
		all = append(all, strings.NewReplacer("APP", fmt.Sprint("app", i), "PREVIOUS", fmt.Sprint("app", (i+n-1)%n)).Replace(template)...)
		urls = fmt.Appendf(urls, "APP%d_URL: 'http://app%d', ", i, i)
	}
	const configMap = "---\n{apiVersion: v1, kind: ConfigMap, metadata: {namespace: shop, name: urls, annotations: {kith.network/lint-ignore: AddressDenied}}, data: {%s}}\n"
	dir = b.TempDir()
	if err := os.CopyFS(dir, fstest.MapFS{"all.yaml": {Data: fmt.Appendf(all, configMap, urls)}}); err != nil {
		b.Fatal(err)
	}
	return dir
}

// measurePolicyCommand runs a subcommand of `kith policy`, which must exit with 0, on the manifests in dir.
func measurePolicyCommand(b *testing.B, dir, args string) (processorTime time.Duration, peakBytes int64) {
	b.Helper()
	return measureProgram(b, "", dir, args)
}

// measureProgram is like measurePolicyCommand, but runs another build of the CLI unless program is empty.
func measureProgram(b *testing.B, program, dir, args string) (processorTime time.Duration, peakBytes int64) {
	b.Helper()
	self, err := os.Executable()
	if err != nil {
		b.Fatal(err)
	}
	cmd := exec.CommandContext(b.Context(), cmp.Or(program, self), strings.Fields("policy "+args+" -f all.yaml")...)
	cmd.Args[0], cmd.Dir = "kith", dir // see TestMain
	cmd.Env = append(os.Environ(), "KUBECONFIG="+os.DevNull)
	if out, err := cmd.CombinedOutput(); err != nil {
		b.Fatalf("%s: %v\n%.2000s", args, err, out)
	}
	state := cmd.ProcessState
	return state.UserTime() + state.SystemTime(), int64(state.SysUsage().(*syscall.Rusage).Maxrss) << 10
}

// largeRepository returns manifests and two expectations that hold. Each workload has a port of its own, and may reach
// DNS and the next workload of its namespace.
func largeRepository() fstest.MapFS {
	const workloads, perNamespace, firstPort = 500, 10, 8000
	const manifests = `---
apiVersion: apps/v1
kind: Deployment
metadata: {namespace: TEAM, name: APP}
spec:
  template:
    metadata: {labels: {app: APP}}
    spec: {containers: [{name: c, ports: [{name: web, containerPort: PORT}], env: [{name: URL, value: 'http://NEXT:80'}]}]}
---
{apiVersion: v1, kind: Service, metadata: {namespace: TEAM, name: APP}, spec: {selector: {app: APP}, ports: [{port: 80, targetPort: web}]}}
`
	const policy = `---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {namespace: TEAM, name: APP-%d}
spec: {podSelector: {matchLabels: {app: APP}}, %s}
`
	template := manifests
	for i, rules := range []string{
		"ingress: [{from: [{podSelector: {matchLabels: {app: PREVIOUS}}}], ports: [{port: PORT}]}]",
		"egress: [{to: [{podSelector: {matchLabels: {app: NEXT}}}], ports: [{port: web}]}]",
		"egress: [{to: [{namespaceSelector: {}}], ports: [{port: 53, protocol: UDP}, {port: 53}]}]",
	} {
		template += fmt.Sprintf(policy, i, rules)
	}
	team := func(i int) string { return fmt.Sprint("team", i/perNamespace) }
	app := func(i int) string { return fmt.Sprint("app", i%perNamespace) }
	var all, pairs []byte
	patterns := []byte("* * * deny\n")
	for i := range workloads {
		fill := strings.NewReplacer("TEAM", team(i), "APP", app(i), "NEXT", app(i+1), "PREVIOUS", app(i+perNamespace-1), "PORT", fmt.Sprint(firstPort+i))
		all = append(all, fill.Replace(template)...)
		patterns = append(patterns, fill.Replace("TEAM/APP TEAM/APP * allow\nTEAM/PREVIOUS* TEAM/APP PORT allow\n")...)
		for j := range workloads {
			verdict := "deny"
			if i == j || i == 0 && j == 1 {
				verdict = "allow"
			}
			pairs = fmt.Appendf(pairs, "%s/%s %s/%s %d %s\n", team(i), app(i), team(j), app(j), firstPort+1, verdict)
		}
	}
	return fstest.MapFS{"all.yaml": {Data: all}, "patterns.txt": {Data: patterns}, "pairs.txt": {Data: pairs}}
}
