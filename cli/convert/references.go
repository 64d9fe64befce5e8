package convert

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/util/validation"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// addressSet is a labeled list of networks: Calico's NetworkSet, GlobalNetworkSet or HostEndpoint, or a
// CiliumCIDRGroup.
type addressSet struct {
	*inputObject
	labels   labels.Set
	networks []netip.Prefix
	selected bool // whether any rule selects the set
}

func parseAddressSet(s *inputObject) *addressSet {
	spec := s.root().lookup("spec")
	var networks field
	switch s.object.Kind {
	case "HostEndpoint":
		networks = spec.lookup("expectedIPs").required()
	case "CiliumCIDRGroup":
		networks = spec.allowOnlyKeys("externalCIDRs").lookup("externalCIDRs")
	default:
		networks = spec.allowOnlyKeys("nets").lookup("nets")
	}
	return &addressSet{inputObject: s, labels: s.root().lookup("metadata").lookup("labels").labelSet(), networks: parseNetworks(networks.items()...)}
}

func (s *addressSet) isCIDRGroup() bool { return s.object.Kind == "CiliumCIDRGroup" }

// networksFor returns the set's networks for the peer f. It marks f as unsupported if the set has an error.
func (s *addressSet) networksFor(f field) []netip.Prefix {
	if s.selected = true; s.Status != Exact {
		f.markUnsupported(fmt.Sprintf("selects %s, which cannot be read (%s)", s.kindAndName(), s.Findings[0]))
	}
	return s.networks
}

// service is a Kubernetes Service that a rule may name.
type service struct {
	*inputObject
	labels, selector labels.Set
	targetPorts      []policy.Port
}

func parseService(s *inputObject) service {
	spec := s.root().lookup("spec")
	out := service{inputObject: s, labels: s.root().lookup("metadata").lookup("labels").labelSet(), selector: spec.lookup("selector").labelSet()}
	for _, port := range spec.lookup("ports").items() {
		protocol, target := identity.TCP, cmp.Or(port.lookup("targetPort").scalarText(), port.lookup("port").scalarText())
		if port.lookup("protocol").present() {
			protocol = port.lookup("protocol").parseProtocol()
		}
		out.targetPorts = append(out.targetPorts, port.parsePort(protocol, target, target))
	}
	return out
}

// backendsFor returns the Service's pods for the peer f. It marks f as unsupported if they cannot be selected.
func (s service) backendsFor(f field) policy.Peer {
	pods, err := labels.ValidatedSelectorFromSet(s.selector)
	switch {
	case s.Status != Exact || err != nil || len(s.selector) == 0 || slices.ContainsFunc(requirements(pods), usesReservedKey):
		f.markUnsupported(s.Policy + " has an error or no pod selector")
		return policy.Peer{}
	case s.namespaceAssumed:
		f.markUnsupported(s.Policy + " has no namespace (set it with -n)")
	}
	return podSelector{labels.Everything(), pods}.inNamespace(s.namespace).peer()
}

// rejectInvalidLabels checks the labels of an address set. A deny rule would silently miss a set with a mistyped label.
func (f field) rejectInvalidLabels() {
	for _, key := range f.keys() {
		if label := f.lookup(key); len(validation.IsQualifiedName(key))+len(validation.IsValidLabelValue(label.scalarText())) > 0 {
			label.reject(label.withVariableHint("is not a valid label, so the rules that select this object are unknown"))
		}
	}
}

func (f field) labelSet() labels.Set {
	out := labels.Set{}
	for _, key := range f.keys() {
		out[key] = f.lookup(key).scalarText()
	}
	return out
}
