//go:build e2e

package adopt

import (
	"context"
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
)

const waitTimeout = 5 * time.Minute

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func eventually(t *testing.T, check func() error) {
	t.Helper()
	err := check()
	for end := time.Now().Add(waitTimeout); err != nil && time.Now().Before(end); err = check() {
		time.Sleep(500 * time.Millisecond)
	}
	must(t, err)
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
	must(t, err)
	return builder
}

func repoPath(t *testing.T, elements ...string) string {
	t.Helper()
	root, err := artifacts.RepoRoot()
	must(t, err)
	return filepath.Join(append([]string{root}, elements...)...)
}

// runCommand runs a command in a directory with additional environment variables, and returns its standard output.
func runCommand(t *testing.T, dir string, env []string, args ...string) string {
	t.Helper()
	var stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
	cmd.Dir, cmd.Env, cmd.Stderr = dir, append(os.Environ(), env...), &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%s: %v\n%s%s", cmd, err, out, &stderr)
	}
	return string(out)
}

func toolPath(t *testing.T, name string) string {
	t.Helper()
	path, err := newBuilder(t).Tool(t.Context(), name)
	must(t, err)
	return path
}

func writeTempFile(t *testing.T, text string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "file.yaml")
	must(t, os.WriteFile(name, []byte(text), 0o644))
	return name
}

// testCluster is a cluster without a CNI plugin, and a CLI that runs outside the checkout.
type testCluster struct {
	*cluster.Cluster
	t       *testing.T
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
	must(t, err)
	// With cluster.Kith, the nodes' CNI directories start empty.
	spec := cluster.Spec{Name: "adopt", Nodes: nodes, CNI: cluster.Kith, Stack: stack, Owner: cluster.Self()}
	c, err := cluster.Up(t.Context(), filepath.Join(builder.Cache, "run"), spec, set, t.Output())
	if c != nil {
		t.Cleanup(func() {
			if t.Failed() {
				ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
				defer cancel()
				logs := repoPath(t, "build", "logs", t.Name())
				t.Logf("saved the cluster's logs to %s (%v)", logs, c.SaveLogs(ctx, logs))
			}
			must(t, c.Down())
		})
	}
	must(t, err)
	return &testCluster{Cluster: c, t: t}
}

// withCheckout loads the checkout's image, and uses its CLI.
func (l *testCluster) withCheckout() *testCluster {
	l.t.Helper()
	archive, err := newBuilder(l.t).Kith(l.t.Context())
	must(l.t, err)
	must(l.t, l.Load(l.t.Context(), archive))
	l.cliPath = repoPath(l.t, "build", "image", "kith")
	l.image = artifacts.KithRepository + ":" + strings.TrimSpace(runCommand(l.t, "", nil, l.cliPath, "--version"))
	return l
}

// addPlugins installs reference CNI plugins on all nodes.
func (l *testCluster) addPlugins(names ...string) {
	l.t.Helper()
	for _, name := range names {
		program, err := newBuilder(l.t).Program(l.t.Context(), name)
		must(l.t, err)
		for _, n := range l.Members {
			runCommand(l.t, "", nil, "cp", program, filepath.Join(l.NodeDir(n.Name), "cni-bin"))
		}
	}
}

func (l *testCluster) kithCommand(args ...string) *exec.Cmd {
	cmd := exec.CommandContext(l.t.Context(), l.cliPath, append([]string{"--kubeconfig=" + l.Kubeconfig(), "--request-timeout=1m"}, args...)...)
	cmd.Dir = os.TempDir()
	return cmd
}

// runKith runs the CLI, requires the given exit code, and returns its combined output.
func (l *testCluster) runKith(code int, args ...string) string {
	l.t.Helper()
	cmd, start := l.kithCommand(args...), time.Now()
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != code {
		l.t.Fatalf("kith %s: %v, want exit code %d\n%s", strings.Join(args, " "), err, code, out)
	}
	if len(out) < 8<<10 {
		l.t.Logf("kith %s (%.0f s)\n%s", strings.Join(args, " "), time.Since(start).Seconds(), out)
	}
	return string(out)
}

func (l *testCluster) kubectl(args ...string) string {
	l.t.Helper()
	out, err := l.Kubectl(l.t.Context(), args...)
	must(l.t, err)
	return out
}

// apply retries until the API server serves a new CRD and new namespaces have their service accounts.
func (l *testCluster) apply(manifest string) {
	l.t.Helper()
	eventually(l.t, func() error { return l.Apply(l.t.Context(), manifest) })
}

func (l *testCluster) nodeName(i int) string { return l.Members[i].Name }

func (l *testCluster) runOnNode(node int, script string) string {
	l.t.Helper()
	out, err := l.ExecRun(l.nodeName(node), "sh", "-ec", script)
	must(l.t, err)
	return out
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
	l.t.Helper()
	for i := range l.Members {
		text := l.runOnNode(i, nodeStateScript) + l.kubectl("get", "node", l.nodeName(i), "-o", `go-template=`+
			`{{range $k, $v := .metadata.annotations}}annotation {{$k}}{{"\n"}}{{end}}{{range $k, $v := .metadata.labels}}label {{$k}}{{"\n"}}{{end}}`+
			`{{range .status.conditions}}condition {{.type}}{{"\n"}}{{end}}{{range .spec.taints}}taint {{.key}}{{"\n"}}{{end}}`)
		for line := range strings.Lines(text) {
			if !strings.Contains(line, "taint node.kubernetes.io/") && !strings.Contains(line, "node.alpha.kubernetes.io/ttl") {
				lines = append(lines, l.nodeName(i)+": "+strings.TrimSpace(line))
			}
		}
	}
	objects := l.kubectl("get", "-A", "-o", "name", "pods,daemonsets,configmaps,secrets,serviceaccounts,roles,rolebindings,clusterroles,clusterrolebindings,"+
		"validatingadmissionpolicies,validatingadmissionpolicybindings")
	lines = append(lines, regexp.MustCompile(`\S+/kith\S*`).FindAllString(objects, -1)...)
	slices.Sort(lines)
	return lines
}

func (l *testCluster) checkSnapshot(step string, want []string) {
	l.t.Helper()
	if diff := cmp.Diff(want, l.snapshot()); diff != "" {
		l.t.Errorf("%s changed the cluster (-before +after):\n%s", step, diff)
	}
}

// checkAbsent fails if a line of the cluster's snapshot matches the pattern.
func (l *testCluster) checkAbsent(step, pattern string) {
	l.t.Helper()
	for _, line := range l.snapshot() {
		if regexp.MustCompile(pattern).MatchString(line) {
			l.t.Errorf("%s left %s", step, line)
		}
	}
}

func (l *testCluster) kubectlWithTimeout(args ...string) {
	l.t.Helper()
	l.kubectl(append(args, fmt.Sprint("--timeout=", waitTimeout))...)
}
