package diff

import (
	"fmt"
	"iter"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/kithtest/testscale"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/random"
)

// randomClusterChange returns a random cluster and a modified copy. It adds and removes policies, and sometimes changes
// labels, pods or nodes.
func randomClusterChange(r *rand.Rand) (before, after policy.Cluster) {
	before = random.Cluster(r)
	if r.IntN(8) > 0 { // many small clusters cover more cases than a few large ones
		before.Pods = before.Pods[:min(3, len(before.Pods))]
	}
	other := random.Cluster(r)
	after = before
	after.Policies = nil
	for _, p := range before.Policies {
		if r.IntN(3) > 0 {
			after.Policies = append(after.Policies, p)
		}
	}
	for _, p := range other.Policies {
		if r.IntN(2) == 0 {
			p.Name += "-new"
			after.Policies = append(after.Policies, p)
		}
	}
	after.Pods, after.Namespaces = slices.Clone(before.Pods), slices.Clone(before.Namespaces)
	for i := range after.Pods {
		if r.IntN(8) == 0 {
			after.Pods[i].Labels = other.Pods[r.IntN(len(other.Pods))].Labels
		}
	}
	switch r.IntN(8) {
	case 0:
		after.Namespaces[0].Labels = other.Namespaces[0].Labels
	case 1:
		after.Pods = after.Pods[1:]
	case 2: // move a pod to another node, or give it another pod's IP
		if all := other.Pods[len(other.Pods)-1].Addresses; len(all) > 0 {
			after.Pods[0].Addresses = all
		}
	case 3:
		after.Nodes = slices.Clone(before.Nodes)
		after.Nodes[0].Labels = other.Nodes[0].Labels
	}
	before.DNSAnswers, after.DNSAnswers = nil, nil
	return before, after
}

// endpointAddr returns the IP of e in version v and IP family f.
func (d *diffChecker) endpointAddr(e *Endpoint, v, f int) (netip.Addr, bool) {
	if e.classIDs[0][f] == noIndex || e.classIDs[1][f] == noIndex {
		return netip.Addr{}, false
	}
	switch e.Type {
	case Pod:
		for _, a := range e.pods[v].Addresses {
			if familyIndex(a) == f && d.newestPodWithIP(v, a) == e.pods[v].Key() {
				return a, true
			}
		}
	case Node:
		return e.Address, true
	}
	return e.sampleAddrs[f], e.sampleAddrs[f].IsValid()
}

func (d *diffChecker) newestPodWithIP(v int, a netip.Addr) identity.PodKey {
	var found identity.Pod
	for _, p := range d.clusters[v].Pods {
		if slices.Contains(p.Addresses, a) && (found.Name == "" || p.IsNewerThan(found)) {
			found = p
		}
	}
	return found.Key()
}

// diffChecker holds the result of CompareExisting and both clusters, in order to verify the result against the
// reference evaluator, policy.Decide.
type diffChecker struct {
	clusters    [numVersions]policy.Cluster
	endpoints   []*Endpoint
	linesByPair map[[2]*Endpoint][]Line
}

func newDiffChecker(before, after policy.Cluster, g Grouping) *diffChecker {
	d := &diffChecker{clusters: [numVersions]policy.Cluster{before, after}, linesByPair: map[[2]*Endpoint][]Line{}}
	result := CompareExisting(before, after, g)
	d.endpoints = result.Endpoints
	for _, l := range result.Lines {
		for from, to := range l.pairs() {
			d.linesByPair[[2]*Endpoint{from, to}] = append(d.linesByPair[[2]*Endpoint{from, to}], l)
		}
	}
	return d
}

// checkPair compares the diff's lines for two endpoints with policy.Decide on the given ports. It returns the number of
// flows checked and the number whose verdict changes.
func (d *diffChecker) checkPair(from, to *Endpoint, ports []policy.Flow) (flowsChecked, changes int, err error) {
	for f, familyName := range []string{"IPv4", "IPv6"} {
		src, ok := d.endpointAddr(from, 0, f)
		dst, also := d.endpointAddr(to, 0, f)
		if !ok || !also {
			continue
		}
		srcNow, _ := d.endpointAddr(from, 1, f)
		dstNow, _ := d.endpointAddr(to, 1, f)
		for _, p := range ports {
			var allowed [numVersions]bool
			for v, endpoints := range [numVersions][2]netip.Addr{{src, dst}, {srcNow, dstNow}} {
				c := d.clusters[v]
				if to.Type == Domain {
					c.DNSAnswers = []policy.DNSAnswer{{Pod: from.pods[v].Key(), Name: sampleName(policy.Domain(to.Name)), Address: endpoints[1]}}
				}
				allowed[v] = policy.Decide(c, policy.Flow{Source: endpoints[0], Destination: endpoints[1], Protocol: p.Protocol, Port: p.Port, Hairpin: from == to}).Allowed
			}
			var found []Line
			for _, l := range d.linesByPair[[2]*Endpoint{from, to}] {
				is := l.hasPort(p.Protocol, p.Port) && (l.Family == "" || l.Family == familyName)
				if is {
					found = append(found, l)
				}
				if holds := l.covers(Flow{from, to, p.Protocol, p.Port, familyName}); holds != is {
					return flowsChecked, changes, fmt.Errorf("Holds = %v for %s to %s, which contradicts Pairs", holds, from.Name, to.Name)
				}
			}
			flowsChecked++
			if allowed[0] != allowed[1] {
				changes++
			}
			switch {
			case allowed[0] == allowed[1] && len(found) > 0, allowed[0] != allowed[1] && (len(found) != 1 || found[0].Allowed != allowed[1]):
				return flowsChecked, changes, fmt.Errorf("%s (%s) to %s (%s), %s %d: Decide allows %v before and after, but got %d lines with changes %+v", from.Name, srcNow, to.Name, dstNow, p.Protocol, p.Port, allowed, len(found), decisionChangesOfLines(found))
			}
		}
	}
	return flowsChecked, changes, nil
}

func decisionChangesOfLines(lines []Line) (all [][]DecisionChange) {
	for _, l := range lines {
		all = append(all, l.DecisionChanges)
	}
	return all
}

// randomPorts returns three random protocol and port pairs. The ports are biased toward the ports that randomly
// generated policies use, so that rules often match.
func randomPorts(r *rand.Rand) []policy.Flow {
	all := []policy.Flow{{Protocol: 1}}
	for _, p := range []identity.Protocol{identity.TCP, identity.UDP, identity.SCTP} {
		all = append(all, policy.Flow{Protocol: p, Port: uint16(r.IntN(130))}, policy.Flow{Protocol: p, Port: []uint16{0, 53, 80, 81, 443, 8080, 65535}[r.IntN(7)]})
	}
	r.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all[:3]
}

// sampleEndpoints returns all pods, nodes and domain names, but only a small random sample of the CIDR endpoints,
// because there may be hundreds.
func (d *diffChecker) sampleEndpoints(r *rand.Rand) []*Endpoint {
	networks := 0
	return slices.DeleteFunc(slices.Clone(d.endpoints), func(e *Endpoint) bool {
		if e.Type == Network && r.IntN(4) == 0 {
			networks++
		}
		return e.Type == Network && (networks == 0 || networks > 3)
	})
}

// TestDiffContainsExactlyTheFlowsWhoseVerdictChanges compares CompareExisting with policy.Decide on random policy
// changes.
func TestDiffContainsExactlyTheFlowsWhoseVerdictChanges(t *testing.T) {
	const parts = 4
	firstSeed, seeds := testscale.Seed(t, 0), testscale.Count(t, 250)
	var flowsChecked, changes atomic.Int64
	t.Run("seeds", func(t *testing.T) {
		for part := range uint64(parts) {
			t.Run("", func(t *testing.T) {
				t.Parallel()
				for seed := part; seed < uint64(seeds) && !t.Failed(); seed += parts {
					n, m := checkRandomChange(t, firstSeed+seed)
					flowsChecked.Add(int64(n))
					changes.Add(int64(m))
				}
			})
		}
	})
	if flowsChecked.Load() < 100*int64(seeds) || changes.Load() < 10*int64(seeds) {
		t.Errorf("checked %d flows with %d changes, too few for a meaningful test", flowsChecked.Load(), changes.Load())
	}
}

func checkRandomChange(t *testing.T, seed uint64) (flowsChecked, changes int) {
	t.Helper()
	r := random.New(seed)
	before, after := randomClusterChange(r)
	d := newDiffChecker(before, after, Grouping(seed%2))
	ports, endpoints := randomPorts(r), d.sampleEndpoints(r)
	for _, from := range endpoints {
		for _, to := range endpoints {
			if from.Type != Pod && to.Type != Pod || from.Type == Domain {
				continue
			}
			n, m, err := d.checkPair(from, to, ports)
			if flowsChecked, changes = flowsChecked+n, changes+m; err != nil {
				t.Errorf("seed %d: %v\nbefore:\n%s\nafter:\n%s", seed, err, random.Describe(before), random.Describe(after))
				return flowsChecked, changes
			}
		}
	}
	return flowsChecked, changes
}

// pairs iterates over the source and destination pairs that the line covers.
func (l Line) pairs() iter.Seq2[*Endpoint, *Endpoint] {
	return func(yield func(*Endpoint, *Endpoint) bool) {
		for _, id := range l.subjects.ids {
			for _, subject := range l.subjects.all[id].members {
				if l.PeerRelation == SamePod {
					if !yield(subject, subject) {
						return
					}
					continue
				}
				for _, id := range l.peers.ids {
					for _, other := range l.peers.all[id].members {
						if subject == other || !l.matchesRelation(subject, other) {
							continue
						}
						from, to := other, subject
						if l.Direction == policy.Egress {
							from, to = subject, other
						}
						if !yield(from, to) {
							return
						}
					}
				}
			}
		}
	}
}
