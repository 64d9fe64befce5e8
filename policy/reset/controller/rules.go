package controller

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/reset"
	"github.com/kithnet/kith/policy/ruleset"
	"github.com/kithnet/kith/policy/sim"
)

const (
	// flowsPerQuery limits how long one query keeps the enforcer from writing.
	flowsPerQuery  = 256
	maxCachedFlows = 16 * flowsPerQuery
	// A scan reads no further set of a domain once it holds maxCachedAnswers elements. It then looks each element up.
	maxCachedAnswers = ruleset.DynamicSetSize
)

var errNotEnforcing = errors.New("the policies are not in the kernel")

// Enforcer gives access to the policies in the kernel. enforce.Enforcer implements it.
type Enforcer interface {
	Query(context.Context, func(*compile.Compiler)) error
	TransactionCount() (transactions uint64, enforcing bool)
}

// Rules evaluates open connections against the policies in the kernel.
type Rules struct {
	Enforcer Enforcer
	// HasPendingLabels reports whether a label change of a pod or its namespace is not applied yet.
	HasPendingLabels func(identity.PodKey) bool
	// WithheldIPs returns the IPs that pods' statuses list, and that the enforcer may lack.
	WithheldIPs func() []netip.Addr
	// OwnIPs returns the IPs of the node's interfaces.
	OwnIPs func() ([]netip.Addr, error)
	// WithTable calls its argument with the kernel's nftables table, which has the IPs of domain rules.
	WithTable func(func(sim.Table) error) error
	// DomainElements returns the elements of a domain's set. It may miss some while the set changes.
	DomainElements func(set string) (domainElements, error)
}

type domainElements = map[ruleset.ElementChange]time.Duration

// finding is the verdict for a flow, with the pods that it depends on.
type finding struct {
	verdict reset.Verdict
	pods    []identity.PodKey
}

func (r Rules) withCompiler(ctx context.Context, query func(*compile.Compiler)) error {
	var enforcing bool
	err := r.Enforcer.Query(ctx, func(c *compile.Compiler) {
		if _, enforcing = r.Enforcer.TransactionCount(); enforcing {
			query(c)
		}
	})
	if err == nil && !enforcing {
		return errNotEnforcing
	}
	return err
}

// evaluation holds the findings of one pass over many connections.
type evaluation struct {
	Rules
	ownIPs   map[netip.Addr]bool
	findings map[policy.Flow]finding
	// learnedSets has the sets that a scan has read. It is nil in a review, which must not miss an element.
	learnedSets  map[string]domainElements
	learnedCount int
}

func (r Rules) newEvaluation() (*evaluation, error) {
	e := &evaluation{Rules: r, ownIPs: map[netip.Addr]bool{}, findings: map[policy.Flow]finding{}}
	own, err := r.OwnIPs()
	for _, a := range own {
		e.ownIPs[a] = true
	}
	return e, err
}

// evaluate updates the findings of at most flowsPerQuery connections.
func (e *evaluation) evaluate(ctx context.Context, all []*denial) error {
	if len(e.findings) > maxCachedFlows {
		clear(e.findings)
	}
	if err := e.checkLostIPs(ctx, all); err != nil {
		return err
	}
	views := map[policy.Flow]*reset.View{}
	for _, d := range all {
		if _, known := e.findings[d.flow]; !known {
			views[d.flow] = nil
		}
	}
	if len(views) > 0 {
		if err := e.readViews(ctx, views); err != nil {
			return err
		}
	}
	for f, v := range views {
		e.findings[f] = finding{v.Evaluate(f), podKeys(v.Pods)}
	}
	for _, d := range all {
		d.finding = e.findings[d.flow]
	}
	return nil
}

// knowsAllowed reports whether the evaluation has already found a flow to be allowed.
func (e *evaluation) knowsAllowed(f policy.Flow) bool {
	known, isKnown := e.findings[f]
	return isKnown && known.verdict == reset.Allowed
}

// checkLostIPs updates the occupancy of each lost IP, and treats the connections whose IP is in use like any other.
func (e *evaluation) checkLostIPs(ctx context.Context, all []*denial) error {
	if !slices.ContainsFunc(all, (*denial).isLost) {
		return nil
	}
	return e.withCompiler(ctx, func(c *compile.Compiler) {
		attached, withheld := c.AttachedIPs(), addAll(nil, e.WithheldIPs())
		for _, d := range all {
			if !d.isLost() {
				continue
			}
			// If this node's own Node is deleted, its pods and its mesh IP keep their local connections.
			_, isAttached := attached[d.lostIP]
			d.occupancy = occupancyOf(c, d.lostIP, withheld)
			if d.occupancy == occupied || isAttached || e.ownIPs[d.lostIP] {
				d.lostIP, d.due = netip.Addr{}, time.Time{}
			}
		}
	})
}

// readViews fills in the view of each flow.
func (e *evaluation) readViews(ctx context.Context, views map[policy.Flow]*reset.View) error {
	var dnsClients map[netip.Addr]compile.DNSClient
	err := e.withCompiler(ctx, func(c *compile.Compiler) {
		attached := c.AttachedIPs()
		dnsClients = c.DNSClients()
		for f := range views {
			part := c.ClusterSubset(f.Source, f.Destination)
			views[f] = &reset.View{
				Cluster: part, AttachedIPs: attached, OwnIPs: e.ownIPs, Now: time.Now(),
				IsReleased: c.IsReleased(f.Source) || c.IsReleased(f.Destination), HasPendingLabels: slices.ContainsFunc(podKeys(part.Pods), e.HasPendingLabels),
			}
		}
	})
	if err != nil {
		return err
	}
	var byDomain []policy.Flow // the flows that only a domain rule may allow
	for f, v := range views {
		if _, hasDomains := dnsClients[f.Source]; hasDomains && v.Evaluate(f) != reset.Allowed {
			byDomain = append(byDomain, f)
		}
	}
	if len(byDomain) == 0 {
		return nil
	}
	return e.WithTable(func(t sim.Table) error {
		// WithTable repeats the call after any write. Each call continues the work, so that it ends under steady
		// change.
		for ; len(byDomain) > 0; byDomain = byDomain[1:] {
			f := byDomain[0]
			if err := e.addAnswers(views[f], t, dnsClients[f.Source], f.Destination); err != nil {
				return err
			}
		}
		return nil
	})
}

// addAnswers gives a view a DNS answer for each of the client's domains whose sets allow its connections to server.
func (e *evaluation) addAnswers(v *reset.View, t sim.Table, client compile.DNSClient, server netip.Addr) error {
	for _, domain := range slices.Concat(client.Domains, client.NamespaceDomains) {
		for _, answered := range client.AnswerElements(domain, server) {
			found, err := e.has(t, compile.OpenConnectionElement(answered))
			if err == nil && !found {
				found, err = e.has(t, answered)
			}
			if err != nil {
				return err
			}
			if found && len(v.Pods) > 0 {
				v.DNSAnswers = append(v.DNSAnswers, policy.DNSAnswer{Pod: v.Pods[0].Key(), Name: domain, Address: server})
			}
		}
	}
	return nil
}

// has reports whether a domain's set has an element.
func (e *evaluation) has(t sim.Table, element ruleset.ElementChange) (found bool, err error) {
	set, exists := t.Set(element.Set)
	if !exists {
		return false, nil
	}
	elements, isRead := e.learnedSets[set.Name]
	if !isRead && e.learnedSets != nil && e.learnedCount < maxCachedAnswers {
		if elements, err = e.DomainElements(set.Name); err != nil {
			return false, err
		}
		e.learnedSets[set.Name], isRead = elements, true
		e.learnedCount += len(elements)
	}
	if isRead {
		_, found = elements[element]
	} else {
		_, found, err = t.Lookup(set, element.Key.Low)
	}
	return found, err
}

func podKeys(pods []identity.Pod) (keys []identity.PodKey) {
	for _, p := range pods {
		keys = append(keys, p.Key())
	}
	return keys
}
