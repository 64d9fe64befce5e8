package manifest

import (
	"fmt"
	"hash/maphash"
	"net/netip"
	"slices"

	"go.yaml.in/yaml/v3"
	networkingv1 "k8s.io/api/networking/v1"
)

// validateStrictly reports the errors for which current API servers reject a NetworkPolicy, but which the agents
// tolerate because older API servers accepted such policies.
func (d *objectDecoder) validateStrictly(src sourceObject, o *networkingv1.NetworkPolicy) {
	s := o.Spec
	if n := len(s.PolicyTypes); n > 2 {
		d.addFieldError(src, "spec.policyTypes", fmt.Sprintf("has %d entries, at most 2", n))
	}
	for _, each := range []struct {
		direction networkingv1.PolicyType
		rules     int
	}{{networkingv1.PolicyTypeIngress, len(s.Ingress)}, {networkingv1.PolicyTypeEgress, len(s.Egress)}} {
		if each.rules > 0 && len(s.PolicyTypes) > 0 && !slices.Contains(s.PolicyTypes, each.direction) {
			d.notes.ineffectiveRules = append(d.notes.ineffectiveRules, fmt.Sprintf("%s of %s/%s", each.direction, o.Namespace, o.Name))
		}
	}
	for i, rule := range s.Ingress {
		d.validateIPBlocks(src, fmt.Sprintf("spec.ingress[%d].from", i), rule.From)
	}
	for i, rule := range s.Egress {
		d.validateIPBlocks(src, fmt.Sprintf("spec.egress[%d].to", i), rule.To)
	}
}

func (d *objectDecoder) validateIPBlocks(src sourceObject, field string, peers []networkingv1.NetworkPolicyPeer) {
	for i, p := range peers {
		if p.IPBlock == nil {
			continue
		}
		field := fmt.Sprintf("%s[%d].ipBlock", field, i)
		whole := d.validateBlockCIDR(src, field+".cidr", p.IPBlock.CIDR)
		for j, e := range p.IPBlock.Except {
			field := fmt.Sprintf("%s.except[%d]", field, j)
			if except := d.validateBlockCIDR(src, field, e); except.IsValid() && except == whole {
				d.addFieldError(src, field, fmt.Sprintf("%s covers the entire cidr: use a subnet of it, or remove the ipBlock", e))
			}
		}
	}
}

// validateBlockCIDR parses a CIDR, and reports an error if it has host bits set, as the feature gate
// StrictIPCIDRValidation does. The policy translation reports the other CIDRs that the gate rejects: those with leading
// zeros, and IPv4-mapped ones.
func (d *objectDecoder) validateBlockCIDR(src sourceObject, field, s string) netip.Prefix {
	p, err := netip.ParsePrefix(s)
	if err == nil && p != p.Masked() {
		d.addFieldError(src, field, fmt.Sprintf("%s has host bits set, which Kubernetes 1.36 and later reject: use %s, or %s for a single IP", s, p.Masked(), netip.PrefixFrom(p.Addr(), p.Addr().BitLen())))
	}
	return p.Masked()
}

// seenObject is the location and content hash of an object that has been read.
type seenObject struct {
	location string
	hash     uint64
}

// contentHash hashes an object independently of its key order and formatting. It does not follow aliases, which can
// expand a small text enormously.
func contentHash(seed maphash.Seed, node *yaml.Node) uint64 {
	sum := maphash.Comparable(seed, [2]string{node.Tag, node.Value})
	if node.Kind != yaml.MappingNode {
		for _, n := range node.Content {
			sum = maphash.Comparable(seed, [2]uint64{sum, contentHash(seed, n)})
		}
		return sum
	}
	for i := 0; i+1 < len(node.Content); i += 2 {
		sum += maphash.Comparable(seed, [2]uint64{contentHash(seed, node.Content[i]), contentHash(seed, node.Content[i+1])})
	}
	return sum
}
