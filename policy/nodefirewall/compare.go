package nodefirewall

import (
	"net/netip"
	"reflect"
	"slices"
	"time"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/identity"
)

// Change is a set of connections whose verdict differs between two versions of the objects.
type Change struct {
	Nodes   NodeSet
	Allowed bool // the new verdict
	From    []netip.Prefix
	// To limits the change to some of the addresses that clients connect to. It is nil if there is no such limit.
	To []netip.Prefix
	// Ports are the affected ports. A range with the protocol 0 represents all protocols without ports.
	Ports []PortRange
	// OnlyToPods limits Ports, which are management ports, to connections that the node forwards to a pod.
	OnlyToPods bool
	// Before and After name the objects that select all of Nodes. The last item may list alternatives.
	Before, After []string
}

// Compare returns the changes for every node that could exist. It ignores the protocols and ports that are always open.
// It returns false if the selectors or destinations are too complex.
func Compare(before, after []NodeFirewall, n Network, now time.Time) (changes []Change, complete bool) {
	c := comparison{network: n, now: now}
	for v, objects := range [][]NodeFirewall{before, after} {
		c.versions[v] = slices.DeleteFunc(slices.Clone(objects), func(o NodeFirewall) bool { return !o.EnforcedAt(now) })
	}
	c.search = newLabelSearch(slices.Concat(c.versions[:]...))
	c.classifyObjects()
	changes = c.changesWithin(nil)
	if c.search.gaveUp {
		return nil, false
	}
	return changes, true
}

// comparison divides all possible nodes by one criterion after the other, and compares the filters of each part.
type comparison struct {
	versions [2][]NodeFirewall // only the enforced objects
	network  Network
	now      time.Time
	search   *labelSearch

	// Each criterion is a list of selectors, of which one must match. The first changedCriteria belong to the objects
	// that differ between the versions.
	criteria        [][]labels.Selector
	changedCriteria int
	changesAllNodes bool // a changed object has an empty selector
	// unrelated are the unchanged objects that share no port with a changed one. They matter only because a node
	// without any object is open, so they form a single criterion.
	unrelated []NodeFirewall
}

// classifyObjects sets the criteria.
func (c *comparison) classifyObjects() {
	var changed, unchanged []NodeFirewall
	for v, objects := range c.versions {
		for _, o := range objects {
			if !slices.ContainsFunc(c.versions[1-v], func(other NodeFirewall) bool { return reflect.DeepEqual(o, other) }) {
				changed = append(changed, o)
			} else if v == 0 {
				unchanged = append(unchanged, o)
			}
		}
	}
	for _, o := range changed {
		c.addCriterion(o.Selector)
		c.changesAllNodes = c.changesAllNodes || o.Selector.Empty()
	}
	c.changedCriteria = len(c.criteria)
	changedPorts := c.portsDecidedBy(changed...)
	var anyUnrelated []labels.Selector
	for _, o := range unchanged {
		if o.Selector.Empty() || overlap(changedPorts, c.portsDecidedBy(o)) {
			c.addCriterion(o.Selector)
		} else {
			c.unrelated, anyUnrelated = append(c.unrelated, o), append(anyUnrelated, o.Selector)
		}
	}
	if len(anyUnrelated) > 0 {
		c.criteria = append(c.criteria, anyUnrelated)
	}
}

func (c *comparison) addCriterion(s labels.Selector) {
	if !s.Empty() && !slices.ContainsFunc(c.criteria, func(known []labels.Selector) bool { return known[0].String() == s.String() }) {
		c.criteria = append(c.criteria, []labels.Selector{s})
	}
}

// portsDecidedBy returns the sorted ports whose verdict the objects can alter on a node that another object selects.
func (c *comparison) portsDecidedBy(objects ...NodeFirewall) (ports []PortRange) {
	for _, o := range objects {
		for _, r := range o.Rules {
			if ports = append(ports, r.Ports...); r.Ports == nil {
				return uniformPortRanges()
			}
		}
		if o.Management.Requested || len(o.Management.Ports) > 0 {
			all := Filter{Network: c.network, Firewalls: slices.Concat(c.versions[:]...)}
			ports = append(ports, singlePorts(identity.TCP, all.ManagementPorts())...)
		}
	}
	return mergePorts(ports)
}

// changesWithin returns the changes for the nodes that meet the conditions in path, which decides the first criteria.
// The result's node sets omit those conditions, and every criterion that makes no difference.
func (c *comparison) changesWithin(path NodeSet) []Change {
	if len(path) == c.changedCriteria && !c.changesAllNodes && !slices.ContainsFunc(path, func(cond nodeCondition) bool { return cond.matches }) {
		return nil
	}
	if len(path) == len(c.criteria) {
		return c.changesOf(c.search.example(path))
	}
	with, without := nodeCondition{c.criteria[len(path)], true}, nodeCondition{c.criteria[len(path)], false}
	pathWith, pathWithout := append(slices.Clip(path), with), append(slices.Clip(path), without)
	switch canMatch, canFail := c.search.example(pathWith) != nil, c.search.example(pathWithout) != nil; {
	case c.search.gaveUp:
		return nil
	case !canMatch:
		return c.changesWithin(pathWithout)
	case !canFail:
		return c.changesWithin(pathWith)
	}
	matching, others := c.changesWithin(pathWith), c.changesWithin(pathWithout)
	if slices.EqualFunc(matching, others, hasSameEffect) {
		return others
	}
	return slices.Concat(restrict(matching, with), restrict(others, without))
}

func hasSameEffect(a, b Change) bool {
	return a.Allowed == b.Allowed && a.OnlyToPods == b.OnlyToPods && slices.Equal(a.Ports, b.Ports) && slices.Equal(a.From, b.From) &&
		slices.Equal(a.To, b.To) && a.Nodes.String() == b.Nodes.String()
}

// restrict adds a condition to the changes' node sets, in place.
func restrict(changes []Change, condition nodeCondition) []Change {
	for i := range changes {
		changes[i].Nodes = slices.Concat(NodeSet{condition}, changes[i].Nodes)
	}
	return changes
}

// changesOf returns the changes for a node with the given labels.
func (c *comparison) changesOf(nodeLabels labels.Set) []Change {
	before, after := Enforced(Select(c.versions[0], nodeLabels), c.network, c.now), Enforced(Select(c.versions[1], nodeLabels), c.network, c.now)
	changes, complete := compareByDestination(before, after)
	if !complete {
		c.search.giveUp()
	}
	for i := range changes {
		changes[i].Before, changes[i].After = c.names(before.Firewalls), c.names(after.Firewalls)
	}
	return changes
}

// names returns the names of the objects that select an example node. An unrelated object is only an example itself,
// so all unrelated objects are listed as alternatives in its place.
func (c *comparison) names(selected []NodeFirewall) []string {
	unrelated := Names(c.unrelated)
	names := slices.DeleteFunc(Names(selected), func(name string) bool { return slices.Contains(unrelated, name) })
	if len(names) < len(selected) {
		names = append(names, abbreviate(unrelated, " or "))
	}
	return names
}
