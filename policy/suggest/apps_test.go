package suggest

import (
	_ "embed"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/flow"
)

// corednsSpec declares the cluster's DNS server, in the format of newScenario.
const corednsSpec = "kube-system Deployment/coredns 2 k8s-app=kube-dns metrics=9153\n"

// applicationSpecs holds ten application topologies in the format of newScenario.
//
//go:embed testdata/applications.txt
var applicationSpecs string

// TestSuggestedPoliciesAllowOnlyRecordedTraffic checks five variants of each application: the recorded connections must
// be allowed, and 100 other random connections must be denied.
func TestSuggestedPoliciesAllowOnlyRecordedTraffic(t *testing.T) {
	for _, shape := range strings.Split(applicationSpecs, "\n\n")[1:] {
		name, lines, _ := strings.Cut(shape, "\n")
		for form := range 5 {
			t.Run(fmt.Sprintf("%s/%d", name, form), func(t *testing.T) {
				text := strings.NewReplacer(
					"NS", []string{"shop", "prod", "team-a", "default", "x"}[form], " N ", []string{" 1 ", " 2 ", " 3 ", " 2 ", " 5 "}[form],
					"LABEL", []string{"app", "app.kubernetes.io/name", "k8s-app", "service", "app"}[form], "PORT", []string{"http", "web", "main", "http", "p"}[form],
				).Replace(corednsSpec + lines)
				s := newScenario(t, text)
				var targets []Target
				for _, n := range s.Namespaces {
					if n.Name != "kube-system" {
						targets = append(targets, Target{Namespace: n.Name})
					}
				}
				s.checkSuggestion(t, s.suggest(t, targets...), rand.New(rand.NewPCG(uint64(form), 7)))
			})
		}
	}
}

// checkSuggestion verifies the suggested policies with policy.Decide, independently of Result.Check.
func (s *scenario) checkSuggestion(t *testing.T, r Result, random *rand.Rand) {
	t.Helper()
	with := s.Cluster
	with.Policies = slices.Concat(s.Policies, r.plainPolicies())
	seen := map[string]bool{}
	omittedCount := uint64(0)
	for _, l := range r.Omissions {
		omittedCount += l.Count
	}
	for _, x := range s.records {
		f := policy.Flow{Source: x.Source.Address, Destination: x.Destination.Address, Protocol: protocolOf(x.Protocol), Port: x.Destination.Port}
		anomalous := slices.ContainsFunc(s.anomalousRecords, func(o flow.Record) bool {
			return o.Source.Address == x.Source.Address && o.Destination.Address == x.Destination.Address && o.Destination.Port == x.Destination.Port
		})
		seen[s.flowClassKey(f)] = seen[s.flowClassKey(f)] || !anomalous
		if v := policy.Decide(with, f); v.Allowed == anomalous {
			t.Errorf("%s → %s: got allowed %t, want the opposite\n%s\n%s", x.Source, x.Destination, anomalous, v.Egress.Reason, v.Ingress.Reason)
		}
	}
	if len(s.anomalousRecords) == 0 && omittedCount > 0 || len(s.anomalousRecords) > 0 && omittedCount == 0 {
		t.Errorf("the scenario has %d anomalous records, but got Left = %v", len(s.anomalousRecords), r.Omissions)
	}
	ports := []uint16{22, 53, 80, 443, 3306, 8443}
	for _, x := range s.records {
		ports = append(ports, x.Destination.Port)
	}
	outside := []netip.Addr{netip.MustParseAddr("192.0.2.200"), netip.MustParseAddr("8.8.8.8"), netip.MustParseAddr("203.0.113.99")}
	for denied, tries := 0, 0; denied < 100; tries++ {
		if tries > 100_000 {
			t.Fatalf("only %d other connections were found", denied)
		}
		f := policy.Flow{Source: s.randomAddr(random, outside), Destination: s.randomAddr(random, outside), Protocol: identity.TCP, Port: ports[random.IntN(len(ports))]}
		if random.IntN(4) == 0 {
			f.Protocol = identity.UDP
		}
		if seen[s.flowClassKey(f)] || !s.coveredBySuggestion(f, r) || s.isNeededByMembers(f) {
			continue
		}
		if v := policy.Decide(with, f); v.Allowed {
			t.Fatalf("%s is allowed but was not recorded: %s; %s", s.flowClassKey(f), v.Egress.Reason, v.Ingress.Reason)
		}
		denied++
	}
}

// isNeededByMembers reports whether f goes from a member of a StatefulSet to a declared port of another, or to DNS.
func (s *scenario) isNeededByMembers(f policy.Flow) bool {
	podAt := func(a netip.Addr) identity.Pod {
		if i := slices.IndexFunc(s.Pods, func(p identity.Pod) bool { return p.Addresses[0] == a }); i >= 0 {
			return s.Pods[i]
		}
		return identity.Pod{}
	}
	from, to := podAt(f.Source), podAt(f.Destination)
	isDeclared := slices.ContainsFunc(to.Ports, func(p identity.NamedPort) bool { return p.Protocol == f.Protocol && p.Number == f.Port })
	isToMember := isDeclared && from.Namespace == to.Namespace && workloadName(from) == workloadName(to)
	isQuery := to.Labels[policy.DNSLabel] == policy.DNSLabelValue && f.Port == 53
	return isStatefulSet(workloadName(from)) && (isToMember || isQuery)
}

func (s *scenario) randomAddr(random *rand.Rand, outside []netip.Addr) netip.Addr {
	if n := random.IntN(len(s.Pods) + 1); n < len(s.Pods) {
		return s.Pods[n].Addresses[0]
	}
	return outside[random.IntN(len(outside))]
}

// flowClassKey returns a key that is equal for flows that one rule may allow together. It consists of the two workloads
// and the port. DNS over UDP and over TCP have the same key.
func (s *scenario) flowClassKey(f policy.Flow) string {
	// Treat web-canary as web, and migrate as backup, because no stable label distinguishes them.
	mergeWorkloads := strings.NewReplacer("/web-canary", "/web", "/migrate", "/backup")
	name := func(a netip.Addr) string {
		for group, pods := range s.podsByWorkload {
			if slices.ContainsFunc(pods, func(p identity.Pod) bool { return p.Addresses[0] == a }) {
				return mergeWorkloads.Replace(group)
			}
		}
		return a.String()
	}
	protocol := f.Protocol
	if f.Port == 53 {
		protocol = identity.TCP
	}
	return fmt.Sprintf("%s → %s:%d/%s", name(f.Source), name(f.Destination), f.Port, protocol)
}

// coveredBySuggestion reports whether f has two distinct endpoints, at least one of which a suggested policy selects.
func (s *scenario) coveredBySuggestion(f policy.Flow, r Result) bool {
	if f.Source == f.Destination {
		return false
	}
	return slices.ContainsFunc(s.Pods, func(p identity.Pod) bool {
		return (p.Addresses[0] == f.Source || p.Addresses[0] == f.Destination) && slices.ContainsFunc(r.Policies, func(q Policy) bool {
			return q.Selects(p.Namespace, identity.Namespace{Name: p.Namespace}.LabelSet(), identity.MakeLabels(p.Labels))
		})
	})
}
