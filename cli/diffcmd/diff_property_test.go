package diffcmd

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
)

// manifestGrammar returns manifests in which <a|b> is a choice between a and b. Choices may be nested.
func manifestGrammar() string {
	const (
		pods       = "{<|matchLabels: {app: <a|b|c>}|matchExpressions: [{key: app, operator: NotIn, values: [<a|b>]}]>}"
		namespaces = "{<|matchLabels: {team: <red|blue>}|matchLabels: {kubernetes.io/metadata.name: <one|far>}>}"
		both       = "namespaceSelector: " + namespaces + ", podSelector: " + pods
		peers      = "[<|{podSelector: " + pods + "}|{" + both + "}|{ipBlock: {cidr: <0.0.0.0/0|198.51.100.0/24>}}>]"
		ports      = "ports: [<|{port: <80|81|web|80, endPort: 65535>, protocol: <TCP|UDP>}>]"
	)
	text := "{apiVersion: v1, kind: Namespace, metadata: {name: one, labels: {<|team: red|team: blue>}}}\n"
	for i := range 2 {
		text += fmt.Sprintf("---\n{apiVersion: apps/v1, kind: Deployment, metadata: {namespace: one, name: w%d}, spec: {replicas: <0|1>, template: "+
			"{metadata: {labels: {app: <a|b|c>}}, spec: {containers: [{name: c, ports: [{name: web, containerPort: <80|81>}]}]}}}}\n", i)
	}
	for i := range 3 {
		text += fmt.Sprintf("---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {namespace: <one|far>, name: p%d}, spec: {podSelector: %s, "+
			"policyTypes: [<Ingress|Egress|Ingress, Egress>], ingress: [<|{from: %[3]s, %[4]s}>], egress: [<|{to: %[3]s, %[4]s}>]}}\n", i, pods, peers, ports)
	}
	return text + "---\n<|{apiVersion: policy.networking.k8s.io/v1beta1, kind: ClusterNetworkPolicy, metadata: {name: c}, spec: {tier: <Admin|Baseline>, " +
		"priority: 1, subject: {pods: {" + both + "}}, ingress: [{action: <Accept|Deny|Pass>, from: [{pods: {" + both + "}}]}]}}>\n"
}

var innermostChoice = regexp.MustCompile(`<[^<>]*>`)

// randomChange returns two expansions of manifestGrammar that differ in a few choices.
func randomChange(seed uint64) (versions [2]string) {
	for attempt := uint64(0); versions[0] == versions[1]; attempt++ {
		for v := range versions {
			r := rand.New(rand.NewPCG(seed, attempt))
			versions[v] = manifestGrammar()
			for strings.Contains(versions[v], "<") {
				versions[v] = innermostChoice.ReplaceAllStringFunc(versions[v], func(choice string) string {
					options := strings.Split(choice[1:len(choice)-1], "|")
					i := r.IntN(len(options))
					if r.IntN(40) == 0 {
						i += v
					}
					return options[i%len(options)]
				})
			}
		}
	}
	return versions
}

// fullMatrix returns the verdicts in a cluster that runs the manifests' workloads, and also pods and namespaces that
// the manifests lack. It includes ports that no policy names.
func fullMatrix(t *testing.T, source manifest.Source, text string) map[policy.Flow]bool {
	source.Paths, source.Stdin = []string{"-"}, strings.NewReader(strings.ReplaceAll(text, "replicas: 0", "replicas: 1"))
	found, err := manifest.Read(source)
	if err != nil {
		t.Fatal(err)
	}
	c := found.Cluster
	c.Namespaces = append(c.Namespaces, identity.Namespace{Name: "far", Labels: map[string]string{"team": "red"}}, identity.Namespace{Name: "unnamed"})
	for i, ns := range c.Namespaces {
		for j, app := range []string{"a", "b", "c"} {
			c.Pods = append(c.Pods, identity.Pod{
				Namespace: ns.Name, Name: app, Labels: map[string]string{"app": app}, Addresses: []netip.Addr{netip.AddrFrom4([4]byte{10, 245, byte(i), byte(j)})},
				Ports: []identity.NamedPort{{Name: "web", Protocol: identity.TCP, Number: 81}},
			})
		}
	}
	addresses := []netip.Addr{netip.MustParseAddr("198.51.100.1"), netip.MustParseAddr("203.0.113.1")}
	for _, p := range c.Pods {
		addresses = append(addresses, p.Addresses...)
	}
	verdicts := map[policy.Flow]bool{}
	for _, from := range addresses {
		for _, to := range addresses {
			for _, protocol := range []identity.Protocol{identity.TCP, identity.UDP} {
				for _, port := range []uint16{22, 80, 81, 5432} {
					f := policy.Flow{Source: from, Destination: to, Protocol: protocol, Port: port}
					v := policy.Decide(c, f)
					verdicts[f] = v.Ingress.Allowed && v.Egress.Allowed
				}
			}
		}
	}
	return verdicts
}

func TestNothingChangesImpliesEqualMatrices(t *testing.T) {
	dir := t.TempDir()
	o := DiffOptions{Old: filepath.Join(dir, "old"), New: filepath.Join(dir, "new")}
	o.Shared.PodCIDRs = []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")}
	var total, unchanged int
	for seed := range testscale.Seeds(t, 200) {
		total++
		versions := randomChange(seed)
		for v, name := range []string{o.Old, o.New} {
			if err := os.WriteFile(name, []byte(versions[v]), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		report, err := Diff(t.Context(), o, io.Discard)
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		if report.Changed() || len(report.notCompared()) > 0 {
			continue
		}
		unchanged++
		before := fullMatrix(t, o.Shared, versions[0])
		for f, allowed := range fullMatrix(t, o.Shared, versions[1]) {
			if allowed != before[f] {
				t.Fatalf("seed %d: got no change, want one for %+v\nbefore:\n%s\nafter:\n%s", seed, f, versions[0], versions[1])
			}
		}
	}
	t.Logf("%d of %d changes had no effect", unchanged, total)
	if unchanged < total/10 {
		t.Errorf("got %d changes without effect, want at least %d", unchanged, total/10)
	}
}
