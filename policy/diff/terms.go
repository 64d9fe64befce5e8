package diff

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// terms is what the policies of one version name.
type terms struct {
	labels  []string // keys of pods' labels
	ports   []policy.Port
	blocks  []policy.Block
	peers   []peer
	peersOf [2][][]int32 // by direction and policy
}

// peer is one of a policy's, with the namespace that it calls its own.
type peer struct {
	policy.Peer
	namespace string
}

func newTerms(policies []policy.Policy) terms {
	t := terms{peersOf: [2][][]int32{make([][]int32, len(policies)), make([][]int32, len(policies))}}
	keys, known, ports := map[string]bool{}, map[string]int32{}, map[policy.Port]bool{}
	add := func(s labels.Selector) {
		if s != nil {
			requirements, _ := s.Requirements()
			for _, r := range requirements {
				keys[r.Key()] = true
			}
		}
	}
	for i, p := range policies {
		add(p.Subject)
		for d := range t.peersOf {
			rules := p.In(policy.Direction(d))
			if rules == nil {
				continue
			}
			for _, r := range *rules {
				for _, port := range r.Ports {
					if port.Name != "" {
						ports[port] = true
					}
				}
				for _, each := range r.Peers {
					add(each.Pods)
					t.peersOf[d][i] = append(t.peersOf[d][i], t.peer(peer{each, p.Namespace}, known))
				}
			}
		}
	}
	t.labels = slices.Sorted(maps.Keys(keys))
	t.ports = slices.SortedFunc(maps.Keys(ports), func(a, b policy.Port) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
	return t
}

// peer returns the number of a peer, which is that of all that are written like it.
func (t *terms) peer(p peer, known map[string]int32) int32 {
	key := fmt.Sprint(words(p.Namespaces), words(p.Pods), words(p.Nodes), p.Domains)
	if p.OwnNamespace {
		key = p.namespace + "/" + key
	}
	if p.Block != nil {
		key = fmt.Sprint(p.Block.CIDR, p.Block.Except)
	}
	id, is := known[key]
	if !is {
		id = int32(len(t.peers))
		t.peers = append(t.peers, p)
		known[key] = id
		if p.Block != nil {
			t.blocks = append(t.blocks, *p.Block)
		}
	}
	return id
}

// words is a selector as text: one that is nil selects nothing, and an empty one everything.
func words(s labels.Selector) string {
	if s == nil {
		return "-;"
	}
	if _, selectable := s.Requirements(); !selectable {
		return "-;"
	}
	return "{" + s.String() + "};"
}

// portsOf is the numbers that the named ports of the policies have in a pod.
func (t *terms) portsOf(p *identity.Pod) string {
	var b strings.Builder
	for i, port := range t.ports {
		if numbers := identity.PortNumbers(p.Ports, port.Protocol, port.Name); len(numbers) > 0 {
			fmt.Fprint(&b, i, numbers)
		}
	}
	return b.String()
}
