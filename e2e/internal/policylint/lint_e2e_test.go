//go:build e2e

package policylint

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// The command as the administrator, and as a user who has only the role view in shop.
const (
	adminLint  = "policy lint -o json"
	tenantLint = "policy lint -o json -n shop --as=tenant"
)

// finding is a part of lint's JSON output.
type finding struct {
	Code, Message, Advice string
	Edits                 []edit
}

type edit struct {
	Object   struct{ Kind, Namespace, Name string }
	Op, Path string
	Value    json.RawMessage
}

// TestLintPredictsDenialsAndItsEditsFixThem lints each mistake before the cluster has Kith or its CRDs. It then installs
// Kith, and checks those findings against real connections.
func TestLintPredictsDenialsAndItsEditsFixThem(t *testing.T) {
	c := fixture.StartForInstaller(t, cluster.Spec{Name: "lint", Nodes: 2})
	cases := denialCases(createApplication(c))
	withoutKith := map[string]finding{}
	for _, m := range cases {
		c.Step(m.name()+" without Kith", func(c *fixture.Cluster) {
			createForTest(c, m.declarations+m.policies)
			withoutKith[m.name()] = onlyFinding(c, adminLint, m.code)
		})
	}

	c.Must(c.InstallKith(t.Context()))
	c.KubectlWithTimeout("wait", "deployment", "--all", "--all-namespaces", "--for=condition=Available")
	for _, m := range cases {
		c.Step(m.name(), func(c *fixture.Cluster) { confirm(c, m, withoutKith[m.name()]) })
	}
	for _, o := range exposureCases() {
		c.Step(o.code, o.confirm)
	}
	c.Step("guide", followGuide)
}

// confirm checks that a mistake denies its connection, and that the administrator's and the tenant's fixes both work.
func confirm(c *fixture.Cluster, m denialCase, withoutKith finding) {
	createForTest(c, m.declarations)
	m.probe.awaitSuccess(c) // so only the policies can cause the denial
	createForTest(c, m.policies)

	found := onlyFinding(c, adminLint, m.code)
	if diff := cmp.Diff(withoutKith, found); diff != "" {
		c.T.Errorf("got another finding after installing Kith (-before +after):\n%s", diff)
	}
	fixes := [][]edit{found.Edits}
	if m.hiddenFromTenant {
		c.MustKith(tenantLint, 0, "what you may not list")
	} else if edits := onlyFinding(c, tenantLint, m.code).Edits; !cmp.Equal(edits, found.Edits) {
		fixes = append(fixes, edits)
	}

	for i, edits := range fixes {
		c.Step("fix", func(c *fixture.Cluster) {
			if i > 0 { // revert the previous fix's patches
				c.MustKubectl("replace", "-f", fixture.WriteTempFile(c.T, m.policies))
			}
			m.probe.awaitDenial(c)
			if len(edits) == 0 {
				createForTest(c, m.advised) // without one, the connection stays denied
			}
			for _, e := range edits {
				e.apply(c)
			}
			m.probe.awaitSuccess(c)
			for _, command := range []string{adminLint, tenantLint} {
				_, err := c.CheckKith(command, 0)
				c.Must(err)
			}
		})
	}
}

// onlyFinding runs lint, and requires exactly one finding, which has the given code and an edit or advice.
func onlyFinding(c *fixture.Cluster, command, code string) finding {
	c.T.Helper()
	out, err := c.CheckKith(command, 1)
	c.Must(err)
	var report struct{ Findings []finding }
	c.Must(json.Unmarshal([]byte(out), &report))
	if len(report.Findings) != 1 || report.Findings[0].Code != code || len(report.Findings[0].Edits)+len(report.Findings[0].Advice) == 0 {
		c.T.Fatalf("kith %s: got %swant one finding, with the code %s and a fix", command, out, code)
	}
	c.T.Logf("kith %s: %s", command, report.Findings[0].Message)
	return report.Findings[0]
}

// apply makes the edit with kubectl. An operation other than create is one of a JSON Patch.
func (e edit) apply(c *fixture.Cluster) {
	value, err := json.Marshal(e.Value)
	c.Must(err)
	c.T.Logf("%s %s%s: %s", e.Op, e.Object.Name, e.Path, value)
	if e.Op == "create" {
		createForTest(c, string(value))
		return
	}
	patch := fmt.Sprintf(`[{"op": %q, "path": %q, "value": %s}]`, e.Op, e.Path, value)
	c.MustKubectl("-n", e.Object.Namespace, "patch", e.Object.Kind, e.Object.Name, "--type=json", "-p", patch)
}

// followGuide runs the guide's commands for a cluster on correct policies, so they must exit with 0.
func followGuide(c *fixture.Cluster) {
	createForTest(c, webConfig("api")+apiIngress("{"+fromWeb+"}")+webEgress(allowDNS+", {"+toAPI+"}"))
	env := []string{"KUBECONFIG=" + c.Kubeconfig(), "PATH=" + filepath.Dir(c.CLI.Path) + ":" + os.Getenv("PATH")}
	fixture.NewTerminal(c.T, env).RunPage(fixture.ReadPage(c.T, "docs/policy/lint.md").Section("4. Check a cluster"))
}
