//go:build e2e

package whyservices

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"testing"

	"github.com/kithnet/kith/e2e/cluster"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

var (
	cliFlag   = flag.String("cli", "", "absolute path of another kith binary to ask")
	casesFlag = flag.String("cases", "", "regular expression that selects cases, such as 'client=outside target=NodePort'")
)

// shared is the cluster of this package. TestMain sets it before the first test.
var shared fixture.Cluster

func TestMain(m *testing.M) {
	os.Exit(fixture.Suite{Spec: cluster.Spec{Name: "whysvc", Nodes: 2, Stack: cluster.Dual}}.Run(m, &shared))
}

func clusterFor(t *testing.T) *fixture.Cluster {
	c := shared.For(t)
	c.CLI.Path = cmp.Or(*cliFlag, c.CLI.Path)
	return c
}

func TestWhyAgreesWithRealConnections(t *testing.T) {
	c := clusterFor(t)
	pattern, err := regexp.Compile(*casesFlag)
	c.Must(err)
	cases := slices.DeleteFunc(generate(fixture.Seed()), func(c Case) bool { return !pattern.MatchString(c.String()) })
	if len(cases) == 0 {
		t.Fatalf("no case matches %q", pattern)
	}
	t.Logf("KITH_SEED=%d", fixture.Seed())
	s := Create(c, cases)
	for _, mode := range []cluster.Proxy{cluster.NFTables, cluster.IPTables} {
		c.Step(string(mode), func(c *fixture.Cluster) {
			if c.Proxy != mode {
				c.Must(c.SetProxy(t.Context(), mode))
			}
			// A fault in the setup could block nearly every connection, and kith why would agree.
			if got, want := s.Compare(c)[passes], len(cases)/4; got < want && *casesFlag == "" {
				c.T.Errorf("got %d questions that pass, want at least %d", got, want)
			}
		})
	}
}

// TestWhyEvaluatesIPTablesLegacy drops one of two ports on the backend's node.
func TestWhyEvaluatesIPTablesLegacy(t *testing.T) {
	c := clusterFor(t)
	cases := withDefaults([]Case{{client: remotePod, target: clusterIP, policy: ipv4}, {client: remotePod, target: clusterIP}})
	s := Create(c, cases)
	rule := fmt.Sprintf(" FORWARD -p tcp --dport %d -j DROP", cases[0].targetPort())
	c.WithNodeChange(nodeOf(localNode), "iptables-legacy -A"+rule, "iptables-legacy -D"+rule)
	if got := s.Compare(c); got[blocked] != 1 || got[passes] != 1 {
		t.Errorf("got the outcomes %v, want one that stops and one that passes", got)
	}
}
