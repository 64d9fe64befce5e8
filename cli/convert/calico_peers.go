package convert

import (
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/selection"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// The labels that Calico adds to a namespace, to the objects in a namespace, and to pods.
const (
	calicoNameLabel         = "projectcalico.org/name"
	calicoNamespaceLabel    = "projectcalico.org/namespace"
	calicoOrchestratorLabel = "projectcalico.org/orchestrator"
)

var (
	// calicoOnlyLabel matches the labels that only Calico sets.
	calicoOnlyLabel = regexp.MustCompile(`^(projectcalico\.org/|pcns\.|pcsa\.)`)
	// calicoScope matches the calls in a namespaceSelector that select all namespaces, or the objects outside them.
	calicoScope = regexp.MustCompile(`\b(all|global)\s*\(\s*\)`)
)

// calicoAlternative is one way to match the selector and namespaceSelector of a Calico policy or rule. Kubernetes
// selectors have no OR, so each alternative becomes a separate subject or peer.
type calicoAlternative struct {
	namespace []labelTerm // terms on the namespace's labels, with Kubernetes' key for its name
	object    []labelTerm // terms on the labels of the pod or network set
}

func parseCalicoSelectors(f field) (out []calicoAlternative) {
	scoped := calicoScope.ReplaceAllStringFunc(f.lookup("namespaceSelector").scalarText(), func(call string) string {
		if strings.HasPrefix(call, "global") {
			return "!has(" + calicoNameLabel + ")"
		}
		return "has(" + calicoNameLabel + ")"
	})
	namespaces, selectors := f.lookup("namespaceSelector").calicoSelector(scoped), f.lookup("selector").calicoSelector(f.lookup("selector").scalarText())
	if len(namespaces)*len(selectors) > maxAlternatives {
		f.markUnsupported(errTooComplex.Error())
		return nil
	}
	for _, namespace := range namespaces {
		for _, selector := range selectors {
			var a calicoAlternative
			for i, t := range slices.Concat(namespace, selector) {
				switch ofNamespace := i < len(namespace); {
				case ofNamespace && t.key == calicoNameLabel, !ofNamespace && t.key == calicoNamespaceLabel:
					a.namespace = append(a.namespace, labelTerm{identity.NameLabel, t.operator, t.values})
				case calicoOnlyLabel.MatchString(t.key) && (ofNamespace || t.key != calicoOrchestratorLabel):
					f.markUnsupported(fmt.Sprintf("the label %q exists only in Calico", t.key))
				case ofNamespace:
					a.namespace = append(a.namespace, t)
				default:
					a.object = append(a.object, t)
				}
			}
			out = append(out, a)
		}
	}
	return out
}

func (f field) calicoSelector(text string) dnfSelector {
	out, err := parseSelector(text)
	if err != nil {
		f.markUnsupported(f.withVariableHint(err.Error()))
	}
	return out
}

// calicoPods returns a podSelector for each alternative that can match a pod.
func calicoPods(f field, alternatives []calicoAlternative) (out []podSelector) {
	for _, a := range alternatives {
		// Terms on the orchestrator or on the existence of a namespace are evaluated here. Their result is the same for
		// all pods, because every pod has a namespace and the orchestrator k8s.
		hasName, namespace := partitionTerms(a.namespace, func(t labelTerm) bool { return t.key == identity.NameLabel && len(t.values) == 0 })
		orchestrator, pod := partitionTerms(a.object, func(t labelTerm) bool { return t.key == calicoOrchestratorLabel })
		if allTermsMatch(slices.Concat(hasName, orchestrator), labels.Set{identity.NameLabel: "", calicoOrchestratorLabel: "k8s"}) {
			out = append(out, podSelector{f.buildSelector(namespace), f.buildSelector(pod)})
		}
	}
	return out
}

func partitionTerms(terms []labelTerm, test func(labelTerm) bool) (matching, others []labelTerm) {
	for _, t := range terms {
		if test(t) {
			matching = append(matching, t)
		} else {
			others = append(others, t)
		}
	}
	return matching, others
}

func (p *parser) parseCalicoPeers(f field) (peers []policy.Peer, all bool) {
	nets, except := parseNetworks(f.lookup("nets").items()...), parseNetworks(f.lookup("notNets").items()...)
	byLabel := f.lookup("selector").scalarText()+f.lookup("namespaceSelector").scalarText() != ""
	switch {
	case byLabel && len(nets)+len(except) > 0:
		f.markUnsupported("selectors cannot be combined with networks")
	case byLabel:
		alternatives, ownNamespace := parseCalicoSelectors(f), f.input.namespace
		if f.lookup("namespaceSelector").scalarText() != "" {
			ownNamespace = ""
		}
		for _, pods := range calicoPods(f, alternatives) {
			peer := pods.peerInOwnNamespace(ownNamespace)
			peer.OwnNamespace = peer.OwnNamespace && pods.namespaces.Empty()
			peers = append(peers, peer)
		}
		return append(peers, ipBlockPeers(p.selectedNetworks(f, alternatives, ownNamespace), nil)...), false
	case len(nets) > 0:
		return ipBlockPeers(nets, except), false
	case len(except) > 0: // with notNets alone, the rule applies only to the IP families that notNets mentions
		return slices.DeleteFunc(ipBlockPeers(allNetworks(), except), func(p policy.Peer) bool { return len(p.Block.Except) == 0 }), false
	default:
		return nil, true
	}
	return nil, false
}

// selectedNetworks returns the networks of the sets that the peer f selects. Calico matches a set like a pod, and a
// global set like a pod whose namespace has no labels and no name. ownNamespace, unless empty, limits the selection.
func (p *parser) selectedNetworks(f field, alternatives []calicoAlternative, ownNamespace string) (out []netip.Prefix) {
	for _, set := range p.addressSets {
		namespace := labels.Set{}
		if set.namespace != "" {
			namespace[identity.NameLabel] = set.namespace
		}
		for _, a := range alternatives {
			if set.isCIDRGroup() || !allTermsMatch(a.object, set.labels) {
				continue
			}
			byName, byLabel := partitionTerms(a.namespace, func(t labelTerm) bool { return t.key == identity.NameLabel })
			namesNamespace := slices.ContainsFunc(byName, func(t labelTerm) bool { return len(t.values) > 0 })
			if ownNamespace != "" {
				byName = append(byName, labelTerm{identity.NameLabel, selection.In, []string{ownNamespace}})
			}
			switch {
			case set.namespaceAssumed && namesNamespace, ownNamespace != "" && set.namespace != "" && set.namespaceAssumed != f.input.namespaceAssumed:
				f.markUnsupported(fmt.Sprintf("may select %s, depending on a namespace that is not specified (set it with -n)", set.Policy))
			case !allTermsMatch(byName, namespace):
			case set.namespace != "" && len(byLabel) > 0:
				f.markUnsupported(fmt.Sprintf("may select %s, depending on the labels of its namespace; select the namespace by name", set.Policy))
			case allTermsMatch(byLabel, namespace):
				out = append(out, set.networksFor(f)...)
			}
		}
	}
	slices.SortFunc(out, netip.Prefix.Compare)
	return slices.Compact(out)
}
