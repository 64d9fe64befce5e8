package diff

import (
	"maps"
	"net/netip"
	"slices"

	"go4.org/netipx"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy/flow"
)

const (
	// unrecordedValue represents a label value that no selector names. It is not a valid label value.
	unrecordedValue = "?"
	// maxVariants limits the combinations of labels and IPs that are tried for one summarized flow.
	maxVariants = 4096
)

// variants returns copies of s with each combination of the label values and IPs that a traffic history omits, as far
// as the policies can distinguish them. A flow that an agent recorded is its own only variant. The result is nil if
// there are more than maxVariants.
func (s *RecordedFlow) variants(evaluators ...*flowEvaluator) (all []*RecordedFlow) {
	if s.Source.Summary == nil && s.Destination.Summary == nil {
		return []*RecordedFlow{s}
	}
	sources, destinations := labelVariants(s.Source, evaluators), labelVariants(s.Destination, evaluators)
	sources, destinations = addressVariants(sources, destinations, evaluators), addressVariants(destinations, sources, evaluators)
	if len(sources)*len(destinations) > maxVariants {
		return nil
	}
	for _, source := range sources {
		for _, destination := range destinations {
			variant := *s
			variant.Source, variant.Destination = source, destination
			all = append(all, &variant)
		}
	}
	return all
}

// labelVariants returns p with values for its omitted labels: first with values that no selector names, and then with
// those that change the result of a selector.
func labelVariants(p flow.Endpoint, evaluators []*flowEvaluator) []flow.Endpoint {
	if p.Summary == nil || p.QualifiedPodName() == "" || len(p.Summary.OmittedLabels) == 0 {
		return []flow.Endpoint{p}
	}
	base := labels.Merge(p.Labels, nil)
	for _, key := range p.Summary.OmittedLabels {
		if key != "*" && p.OmitsLabel(key) {
			base[key] = unrecordedValue
		}
	}
	sets := map[string]labels.Set{}
	for _, e := range evaluators {
		for key, selectors := range e.selectorsByKey() {
			if !p.OmitsLabel(key) {
				continue
			}
			for _, selector := range selectors {
				for _, set := range distinguishingLabels(p, base, selector) {
					sets[set.String()] = set
				}
			}
		}
	}
	withLabels := func(set labels.Set) flow.Endpoint {
		variant, owner := p, *p.Owner
		owner.Labels, variant.Owner = set, &owner
		return variant
	}
	all := []flow.Endpoint{withLabels(base)}
	for _, key := range slices.Sorted(maps.Keys(sets)) {
		all = append(all, withLabels(sets[key]))
	}
	return all
}

// distinguishingLabels returns a label set for p that the selector matches, and one for each of its negative
// requirements that it does not match. It returns nil if p's recorded labels already rule out a match.
func distinguishingLabels(p flow.Endpoint, base labels.Set, selector labels.Selector) (all []labels.Set) {
	requirements, _ := selector.Requirements()
	matching, violations := maps.Clone(base), labels.Set{}
	for _, r := range requirements {
		value := append(slices.Sorted(slices.Values(r.ValuesUnsorted())), unrecordedValue)[0]
		switch op := r.Operator(); {
		case !p.OmitsLabel(r.Key()):
			if !r.Matches(base) {
				return nil
			}
		case op == selection.NotIn || op == selection.NotEquals || op == selection.DoesNotExist:
			violations[r.Key()] = value
		case op != selection.Exists || !matching.Has(r.Key()):
			matching[r.Key()] = value
		}
	}
	for key, value := range violations {
		all = append(all, labels.Merge(matching, labels.Set{key: value}))
	}
	return append(all, matching)
}

// selectorsByKey returns the pod selectors of all policies, by each label key that they use.
func (e *flowEvaluator) selectorsByKey() map[string][]labels.Selector {
	if e.selectorCache != nil {
		return e.selectorCache
	}
	e.selectorCache = map[string][]labels.Selector{}
	for _, p := range e.cluster.Policies {
		selectors := []labels.Selector{p.Subject}
		for _, peer := range p.AllPeers() {
			selectors = append(selectors, peer.Pods)
		}
		for _, selector := range selectors {
			if selector == nil {
				continue
			}
			requirements, _ := selector.Requirements()
			for _, r := range requirements {
				e.selectorCache[r.Key()] = append(e.selectorCache[r.Key()], selector)
			}
		}
	}
	return e.selectorCache
}

// addressVariants returns endpoints, which are the variants of one endpoint, followed by copies with other IPs. It adds
// an IP on each side of every CIDR boundary within the endpoint's possible IPs. The CIDRs come from the policies that
// select others, which are the variants of the other endpoint.
func addressVariants(endpoints, others []flow.Endpoint, evaluators []*flowEvaluator) []flow.Endpoint {
	p := endpoints[0]
	if p.Summary == nil {
		return endpoints
	}
	var addresses []netip.Addr
	for _, boundary := range blockPrefixes(others, evaluators) {
		for _, a := range []netip.Addr{boundary.Addr(), netipx.PrefixLastIP(boundary).Next()} {
			isPossible := slices.ContainsFunc(p.Summary.CIDRs, func(c netip.Prefix) bool {
				return c.Contains(p.Address) && c.Contains(a) && c.Overlaps(boundary) && c.Bits() < boundary.Bits()
			})
			// An external host gets no IP of the pod network, although its widened CIDR may include that network.
			inPodNetwork := others[0].Summary != nil && slices.ContainsFunc(others[0].Summary.CIDRs, func(c netip.Prefix) bool { return c.Contains(a) })
			if isPossible && (p.QualifiedPodName() != "" || !inPodNetwork) && !slices.Contains(addresses, a) {
				addresses = append(addresses, a)
			}
		}
	}
	all := slices.Clone(endpoints)
	for _, a := range addresses {
		for _, variant := range endpoints {
			variant.Address = a
			all = append(all, variant)
		}
	}
	return all
}

// blockPrefixes returns the CIDRs and exceptions in the policies that select any of the endpoints.
func blockPrefixes(endpoints []flow.Endpoint, evaluators []*flowEvaluator) (all []netip.Prefix) {
	if endpoints[0].QualifiedPodName() == "" {
		return nil
	}
	for _, e := range evaluators {
		var indexes []int
		for _, p := range endpoints {
			indexes = append(indexes, e.policyIndexes(e.reconstructPod(p))...)
		}
		slices.Sort(indexes)
		for _, i := range slices.Compact(indexes) {
			for _, peer := range e.cluster.Policies[i].AllPeers() {
				if peer.Block != nil {
					all = append(append(all, peer.Block.CIDR), peer.Block.Except...)
				}
			}
		}
	}
	return all
}

// summaryKey distinguishes summarized records that have the same first IP, such as those of a /32 and of a /24.
func summaryKey(r flow.Record) (cidrs []netip.Prefix) {
	for _, p := range []flow.Endpoint{r.Source, r.Destination} {
		if p.Summary != nil {
			cidrs = append(cidrs, p.Summary.CIDRs...)
		}
	}
	return cidrs
}

// recordedPorts returns the names that a traffic history recorded for the destination port.
func recordedPorts(p flow.Endpoint) (all []identity.NamedPort) {
	if p.Summary == nil {
		return nil
	}
	for _, name := range p.Summary.PortNames {
		for _, protocol := range []identity.Protocol{identity.TCP, identity.UDP, identity.SCTP} {
			all = append(all, identity.NamedPort{Name: name, Protocol: protocol, Number: p.Port})
		}
	}
	return all
}

// missingDetailReason names the details that a flow with the given number of variants lacks.
func missingDetailReason(variants int) string {
	if variants != 1 {
		return "the verdict depends on a label value or an IP that the traffic history omits"
	}
	return "the flow record lacks the domain name that the pod resolved or the name of the port"
}
