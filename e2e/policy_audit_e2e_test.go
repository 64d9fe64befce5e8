//go:build e2e

package e2e

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/kithnet/kith/e2e/basics"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/reach"
)

// auditRunner runs audit cases against the pods of a set of namespaces.
type auditRunner struct {
	*testing.T
	restClient   rest.Interface
	kithPath     string // path of the kith CLI
	denials      *auditDenials
	ports        []reach.Port
	paths        []reach.Path
	podManifests string // manifests of the namespaces and pods
}

// TestAuditModePredictsEnforcement uses the policies of the first 20 cases of the upstream NetworkPolicy and
// ClusterNetworkPolicy suites. In audit mode the policies must block nothing. Three sets of flows must be equal: the
// flows recorded as would-deny in audit mode, the flows blocked once the policies are enforced, and the flows that
// `kith policy matrix` evaluates as denied.
func TestAuditModePredictsEnforcement(t *testing.T) {
	runInParallel(t, mostlyIdle)
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	namespaces := []string{"audited-x", "audited-y", "audited-z", "audited-gryffindor", "audited-slytherin", "audited-hufflepuff", "audited-ravenclaw"}
	t.Cleanup(func() {
		if _, err := sharedCluster.Kubectl(context.Background(), append([]string{"delete", "namespace", "--ignore-not-found", "--timeout=600s"}, namespaces...)...); err != nil {
			t.Error(err)
		}
	})
	config, err := clientcmd.BuildConfigFromFlags("", sharedCluster.Kubeconfig())
	if err != nil {
		t.Fatal(err)
	}
	client, err := kubernetes.NewForConfig(config)
	if err != nil {
		t.Fatal(err)
	}
	base := auditRunner{T: t, restClient: client.Discovery().RESTClient(), kithPath: sharedCluster.CLI.Path, denials: &auditDenials{byCase: map[string]map[string]bool{}}}
	base.denials.followFlowRecords(ctx, t, base.kithPath)
	known := watchPodNetns(ctx, t)
	netpol, cnp := base, base
	netpol.ports = []reach.Port{{Number: 80, Protocol: "TCP"}, {Number: 81, Protocol: "TCP"}}
	cnp.ports = []reach.Port{
		{Number: 80, Protocol: "TCP"}, {Number: 8080, Protocol: "TCP"}, {Number: 53, Protocol: "UDP"}, {Number: 5353, Protocol: "UDP"},
		{Number: 9003, Protocol: "SCTP"}, {Number: 9005, Protocol: "SCTP"},
	}
	for _, ns := range namespaces[:3] {
		netpol.podManifests += namespaceYAML(ns, "{}")
		for i, pod := range []string{"a", "b", "c"} {
			netpol.podManifests += pausePodYAML(ns, pod, fmt.Sprintf("{pod: %s}", pod), i, "[{name: serve-80-tcp, containerPort: 80}, {name: serve-81-tcp, containerPort: 81}]")
		}
	}
	for i, pod := range []string{"harry-potter-0", "draco-malfoy-0", "cedric-diggory-0", "luna-lovegood-0"} {
		ns := namespaces[3+i]
		house := "audited-house: " + strings.TrimPrefix(ns, "audited-")
		// The upstream case CNPAdminTierPodSelector sets role labels while it runs, so give them to two pods from the
		// start. One of its policies denies the role "blocked", and another isolates the role "restricted".
		role := []string{"", "", ", audited-role: blocked", ", audited-role: restricted"}[i]
		cnp.podManifests += namespaceYAML(ns, "{"+house+"}") + pausePodYAML(ns, pod, "{"+house+role+", statefulset.kubernetes.io/pod-name: "+pod+"}", i,
			"[{name: web, containerPort: 80}, {name: dns, containerPort: 53, protocol: UDP}]")
	}
	applyPods(ctx, t, netpol.podManifests+cnp.podManifests, namespaces)
	netpol.paths = reach.AllPaths(known.serveInNamespaces(ctx, t, namespaces[:3], netpol.ports), netpol.ports)
	cnp.paths = reach.AllPaths(known.serveInNamespaces(ctx, t, namespaces[3:], cnp.ports), cnp.ports)
	start := time.Now()
	t.Run("cases", func(t *testing.T) {
		t.Run("NetworkPolicy", func(t *testing.T) { netpol.withT(t).runCases(ctx, "np", netpolCases()) })
		t.Run("ClusterNetworkPolicy", func(t *testing.T) { cnp.withT(t).runCases(ctx, "cnp", cnpCases(t)) })
	})
	t.Logf("all cases took %s", time.Since(start).Round(time.Second))
}

func (a auditRunner) withT(t *testing.T) *auditRunner {
	a.T = t
	return &a
}

// runCases runs the cases sequentially. Each case's policies get a unique name prefix, which identifies their flow
// records.
func (a *auditRunner) runCases(ctx context.Context, suite string, cases []auditCase) {
	a.Parallel()
	if !fixture.IsFullScale() { // a short run has only every fifth case
		var some []auditCase
		for five := range slices.Chunk(cases, 5) {
			some = append(some, five[0])
		}
		cases = some
	}
	want := map[string][]string{}
	for i, c := range cases {
		id := fmt.Sprintf("%s%02d-", suite, i)
		c.policies = strings.ReplaceAll(c.policies, "metadata:\n  name: ", "metadata:\n  name: "+id)
		want[id] = a.runCase(ctx, id, c)
	}
	for i, c := range cases {
		id := fmt.Sprintf("%s%02d-", suite, i)
		if would := a.denials.deniedConnections(id); !slices.Equal(would, want[id]) {
			a.Errorf("%s: got would-deny records for\n%v, want\n%v", c.name, would, want[id])
		}
	}
}

// runCase applies a case's policies in audit mode and then enforces them. It returns the connections that the reference
// evaluator denies.
func (a *auditRunner) runCase(ctx context.Context, id string, c auditCase) []string {
	a.Helper()
	want := a.expectedDenials(ctx, c.policies)
	// Create the policies enforced. An agent receives them one at a time, and in audit mode it would record, correctly,
	// what the first ones deny without the rest.
	var paths []string
	for _, text := range splitYAMLDocuments(c.policies) {
		paths = append(paths, a.createPolicy(ctx, text))
	}
	if len(paths) > 1 { // policies of different kinds arrive in no particular order
		a.checkEnforcedDenials(c, want)
	}
	a.setAnnotations(ctx, paths, `{"kith.network/mode":"audit"}`)
	// Retry, because a connection made before the agents have the policy is not recorded as would-deny.
	for until := time.Now().Add(time.Minute); ; {
		if stopped := reach.Unreachable(a.paths, time.Minute); len(stopped) > 0 {
			a.Errorf("%s: in audit mode, the policies stop %v", c.name, stopped)
			break
		}
		for i := 0; i < 20 && !slices.Equal(a.denials.deniedConnections(id), want); i++ {
			time.Sleep(50 * time.Millisecond)
		}
		if slices.Equal(a.denials.deniedConnections(id), want) || time.Now().After(until) {
			break
		}
	}
	a.setAnnotations(ctx, paths, "null")
	a.checkEnforcedDenials(c, want)
	a.Logf("%s: %d connections", c.name, len(want))
	for _, path := range paths {
		fixture.Must(a, a.restClient.Delete().AbsPath(path).Do(ctx).Error())
	}
	return want
}

// setAnnotations merges annotations, given as JSON, into the policies at the given API paths.
func (a *auditRunner) setAnnotations(ctx context.Context, paths []string, annotations string) {
	a.Helper()
	for _, path := range paths {
		fixture.Must(a, a.restClient.Patch(types.MergePatchType).AbsPath(path).Body([]byte(`{"metadata":{"annotations":`+annotations+`}}`)).Do(ctx).Error())
	}
}

// checkEnforcedDenials waits until exactly the wanted connections fail.
func (a *auditRunner) checkEnforcedDenials(c auditCase, want []string) {
	a.Helper()
	var stopped []string
	limit := 300 * time.Millisecond
	for until := time.Now().Add(time.Minute); time.Now().Before(until); limit = min(2*limit, 5*time.Second) {
		if stopped = reach.Unreachable(a.paths, limit); slices.Equal(stopped, want) {
			return
		}
	}
	a.Errorf("%s: enforced, the policies stop\n%v, want\n%v", c.name, stopped, want)
}

// createPolicy creates a policy and returns its API path.
func (a *auditRunner) createPolicy(ctx context.Context, text string) string {
	a.Helper()
	path := "/apis/policy.networking.k8s.io/v1beta1/clusternetworkpolicies"
	if m := regexp.MustCompile(`(?m)^  namespace: (\S+)$`).FindStringSubmatch(text); m != nil {
		path = "/apis/networking.k8s.io/v1/namespaces/" + m[1] + "/networkpolicies"
	}
	fixture.Must(a, a.restClient.Post().AbsPath(path).SetHeader("Content-Type", "application/yaml").Body([]byte(text)).Do(ctx).Error())
	path += "/" + regexp.MustCompile(`(?m)^  name: (\S+)$`).FindStringSubmatch(text)[1]
	// ignore the error: runCase has usually deleted the policy already
	a.Cleanup(func() { _ = a.restClient.Delete().AbsPath(path).Do(context.Background()).Error() })
	return path
}

// expectedDenials returns the connections between the pods that the reference evaluator denies under the given
// policies.
func (a *auditRunner) expectedDenials(ctx context.Context, policies string) []string {
	a.Helper()
	file := filepath.Join(a.TempDir(), "all.yaml")
	fixture.Must(a, os.WriteFile(file, []byte(a.podManifests+"---\n"+policies), 0o600))
	var ports []string
	for _, p := range a.ports {
		ports = append(ports, p.String())
	}
	out, err := exec.CommandContext(ctx, a.kithPath, "policy", "matrix", "-f", file, "--ports", strings.Join(ports, ","), "-o", "json").Output()
	fixture.Must(a, err)
	var cells []struct {
		From, To, Protocol, Verdict string
		Port                        uint16
	}
	fixture.Must(a, json.Unmarshal(out, &cells))
	denied := []string{}
	for _, c := range cells {
		if c.From != c.To && c.Verdict == "deny" {
			denied = append(denied, reach.FormatPath(c.From, c.To, reach.Port{Number: c.Port, Protocol: c.Protocol}))
		}
	}
	slices.Sort(denied)
	return denied
}

// auditDenials collects, from flow records, the connections that policies in audit mode would deny. They are keyed by
// the case's policy name prefix.
type auditDenials struct {
	mu     sync.Mutex
	byCase map[string]map[string]bool
}

// followFlowRecords starts reading flow records in the background until ctx is canceled.
func (d *auditDenials) followFlowRecords(ctx context.Context, t *testing.T, program string) {
	t.Helper()
	cmd := exec.CommandContext(ctx, program, "flows", "--audit", "--follow", "-o", "json", basics.RequestTimeout)
	cmd.Env, cmd.Stderr = append(os.Environ(), "KUBECONFIG="+sharedCluster.Kubeconfig()), os.Stderr
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	read := make(chan struct{})
	go func() {
		defer close(read)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			d.addRecord(lines.Bytes())
		}
	}()
	t.Cleanup(func() {
		<-read
		_ = cmd.Wait() // ignore the error: canceling ctx kills the command
	})
}

func (d *auditDenials) addRecord(line []byte) {
	type endpoint struct {
		Namespace, Pod string
		Port           uint16
	}
	var r struct {
		Source, Destination endpoint
		Protocol, Verdict   string
		Audit               struct {
			Verdict, Policy string
			IsolatedBy      []string
		}
	}
	// Ignore records whose destination is an ephemeral port. If conntrack has evicted a connection, a late reply looks
	// like a new connection to the client's port.
	const firstClientPort = 32768
	if json.Unmarshal(line, &r) != nil || r.Verdict != "allowed" || r.Audit.Verdict != "denied" || r.Destination.Port >= firstClientPort {
		return
	}
	name := func(e endpoint) string { return e.Namespace + "/" + e.Pod }
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, policy := range append(r.Audit.IsolatedBy, r.Audit.Policy) {
		if id := regexp.MustCompile(`c?np\d+-`).FindString(policy); id != "" {
			if d.byCase[id] == nil {
				d.byCase[id] = map[string]bool{}
			}
			d.byCase[id][reach.FormatPath(name(r.Source), name(r.Destination), reach.Port{Number: r.Destination.Port, Protocol: r.Protocol})] = true
		}
	}
}

// deniedConnections returns the sorted connections that the policies of the case with the given prefix would deny.
func (d *auditDenials) deniedConnections(id string) []string {
	d.mu.Lock()
	defer d.mu.Unlock()
	all := []string{}
	for c := range d.byCase[id] {
		all = append(all, c)
	}
	slices.Sort(all)
	return all
}
