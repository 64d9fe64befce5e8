//go:build e2e

package adopt

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

const waitTimeout = 5 * time.Minute

func eventually(t *testing.T, check func() error) {
	t.Helper()
	fixture.Poller{Timeout: waitTimeout, Interval: 500 * time.Millisecond}.Require(t, check)
}

func checkContains(t *testing.T, text string, wanted ...string) {
	t.Helper()
	for _, want := range wanted {
		if !strings.Contains(text, want) {
			t.Errorf("%q is missing from:\n%s", want, text)
		}
	}
}

func newBuilder(t *testing.T) *artifacts.Builder {
	t.Helper()
	builder, err := artifacts.New(os.Stderr)
	fixture.Must(t, err)
	return builder
}

func repoPath(t *testing.T, elements ...string) string {
	t.Helper()
	root, err := artifacts.RepoRoot()
	fixture.Must(t, err)
	return filepath.Join(append([]string{root}, elements...)...)
}

// runCommand runs a command in a directory with additional environment variables, and returns its standard output.
func runCommand(t *testing.T, dir string, env []string, args ...string) string {
	t.Helper()
	var stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), env...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", cmd, err, out, &stderr)
	}
	return string(out)
}

func toolPath(t *testing.T, name string) string {
	t.Helper()
	path, err := newBuilder(t).Tool(t.Context(), name)
	fixture.Must(t, err)
	return path
}

func writeTempFile(t *testing.T, text string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "file.yaml")
	fixture.Must(t, os.WriteFile(name, []byte(text), 0o644))
	return name
}

// testCluster is a cluster without a CNI plugin, and a CLI that runs outside the checkout.
type testCluster struct {
	*fixture.Cluster
	cliPath string
	// image is the name of the checkout's image, once it is loaded.
	image string
}

func newTestCluster(t *testing.T, nodes int, stack cluster.Stack) *testCluster {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Fatal("this test creates network namespaces and mounts: run it as root")
	}
	builder := newBuilder(t)
	t.Setenv(artifacts.DownloadsEnv, "off")
	set, err := builder.Cluster(t.Context(), artifacts.Demo) // the set with the fewest images
	fixture.Must(t, err)
	c := fixture.StartCluster(t, builder, set, cluster.Spec{Name: "adopt", Nodes: nodes, Stack: stack})
	c.LogDir = repoPath(t, "build", "logs", t.Name()) // all tests use the same cluster name
	return &testCluster{Cluster: c}
}

// withCheckout loads the checkout's image, and uses its CLI.
func (l *testCluster) withCheckout() *testCluster {
	l.T.Helper()
	archive, err := newBuilder(l.T).Kith(l.T.Context())
	l.Must(err)
	l.Must(l.Load(l.T.Context(), archive))
	l.cliPath = repoPath(l.T, "build", "image", "kith")
	l.image = artifacts.KithRepository + ":" + strings.TrimSpace(runCommand(l.T, "", nil, l.cliPath, "--version"))
	return l
}

// addPlugins installs reference CNI plugins on all nodes.
func (l *testCluster) addPlugins(names ...string) {
	l.T.Helper()
	for _, name := range names {
		program, err := newBuilder(l.T).Program(l.T.Context(), name)
		l.Must(err)
		for _, n := range l.Members {
			runCommand(l.T, "", nil, "cp", program, filepath.Join(l.NodeDir(n.Name), "cni-bin"))
		}
	}
}

func (l *testCluster) kithCommand(args ...string) *exec.Cmd {
	cmd := exec.CommandContext(l.T.Context(), l.cliPath, append([]string{"--kubeconfig=" + l.Kubeconfig(), "--request-timeout=1m"}, args...)...)
	cmd.Dir = os.TempDir()
	return cmd
}

// runKith runs the CLI, requires the given exit code, and returns its combined output.
func (l *testCluster) runKith(code int, args ...string) string {
	l.T.Helper()
	cmd, start := l.kithCommand(args...), time.Now()
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != code {
		l.T.Fatalf("kith %s: %v, want exit code %d\n%s", strings.Join(args, " "), err, code, out)
	}
	if len(out) < 8<<10 {
		l.T.Logf("kith %s (%.0f s)\n%s", strings.Join(args, " "), time.Since(start).Seconds(), out)
	}
	return string(out)
}

// apply retries until the API server serves a new CRD and new namespaces have their service accounts.
func (l *testCluster) apply(manifest string) {
	l.T.Helper()
	eventually(l.T, func() error { return l.Apply(l.T.Context(), manifest) })
}

func (l *testCluster) nodeName(i int) string { return l.Members[i].Name }

func (l *testCluster) runOnNode(node int, script string) string {
	l.T.Helper()
	return l.MustExec(l.nodeName(node), "sh", "-ec", script)
}

// nodeStateScript prints everything that Kith or flannel could leave on a node. It omits the rules of the kubelet and
// kube-proxy, which change at any time.
const nodeStateScript = `
ip -o link | cut -d: -f2 | cut -d@ -f1 | sed 's/^/link/'
ip -o address | awk '{print "address", $2, $4}' | grep -v fe80::
for family in -4 -6; do
	ip $family route show table all | grep -v 'fe80::\|ff00::' | sed 's/^/route /'
	ip $family rule | sed 's/^/rule /'
done
ip neighbor show nud all | grep extern_learn || true
nft list tables | grep -v 'kube-proxy\| ip6\? \(nat\|filter\|mangle\)$' || true
{ iptables-save; ip6tables-save; } | grep '^-A\|^:.* - ' | grep -v KUBE- | cut -d[ -f1 || true
find /etc/cni/net.d /opt/cni/bin /var/lib/kith /run/kith /run/flannel /run/netns/kith-* /var/lib/cni/results/kith-* 2>/dev/null || true
`

// snapshot returns sorted lines that describe the nodes, their Node objects and Kith's other objects.
func (l *testCluster) snapshot() (lines []string) {
	l.T.Helper()
	for i := range l.Members {
		text := l.runOnNode(i, nodeStateScript) + l.MustKubectl("get", "node", l.nodeName(i), "-o", `go-template=`+
			`{{range $k, $v := .metadata.annotations}}annotation {{$k}}{{"\n"}}{{end}}{{range $k, $v := .metadata.labels}}label {{$k}}{{"\n"}}{{end}}`+
			`{{range .status.conditions}}condition {{.type}}{{"\n"}}{{end}}{{range .spec.taints}}taint {{.key}}{{"\n"}}{{end}}`)
		for line := range strings.Lines(text) {
			if !strings.Contains(line, "taint node.kubernetes.io/") && !strings.Contains(line, "node.alpha.kubernetes.io/ttl") {
				lines = append(lines, l.nodeName(i)+": "+strings.TrimSpace(line))
			}
		}
	}
	objects := l.MustKubectl("get", "-A", "-o", "name", "pods,daemonsets,configmaps,secrets,serviceaccounts,roles,rolebindings,clusterroles,clusterrolebindings,"+
		"validatingadmissionpolicies,validatingadmissionpolicybindings")
	lines = append(lines, regexp.MustCompile(`\S+/kith\S*`).FindAllString(objects, -1)...)
	slices.Sort(lines)
	return lines
}

func (l *testCluster) checkSnapshot(step string, want []string) {
	l.T.Helper()
	if diff := cmp.Diff(want, l.snapshot()); diff != "" {
		l.T.Errorf("%s changed the cluster (-before +after):\n%s", step, diff)
	}
}

// checkAbsent fails if a line of the cluster's snapshot matches the pattern.
func (l *testCluster) checkAbsent(step, pattern string) {
	l.T.Helper()
	for _, line := range l.snapshot() {
		if regexp.MustCompile(pattern).MatchString(line) {
			l.T.Errorf("%s left %s", step, line)
		}
	}
}

func (l *testCluster) kubectlWithTimeout(args ...string) {
	l.T.Helper()
	l.MustKubectl(append(args, fmt.Sprint("--timeout=", waitTimeout))...)
}
