package whycmd

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy/why"
)

// lookupFunc makes the agent on a node resolve a name.
type lookupFunc func(ctx context.Context, node string, request agentapi.Lookup) (agentapi.LookupResult, error)

// resolution is a lookup with its result.
type resolution struct {
	why.Lookup
	result agentapi.LookupResult
	// assumption is set if the client's DNS settings could not be read, and describes the settings that were used.
	assumption string
}

// resolve sets the result to what the client would get. It never uses this machine's resolver, whose answers may differ
// and whose name servers should not see the cluster's names.
func (d *resolution) resolve(ctx context.Context, client *cluster.Client, lookUp lookupFunc) error {
	if d.Node == "" {
		return errors.New("the other end is not a known pod or node, from which Kith could resolve it")
	}
	spec, err := readClientSpec(ctx, client, d.Pod)
	if err != nil {
		return err
	}
	if found := findHostAliases(d.Lookup, spec); len(found) > 0 {
		d.result = agentapi.LookupResult{Outcome: agentapi.LookupResolved, Detail: "the pod's hostAliases", Addresses: found}
		return nil
	}
	var kubelet kubeletDNS
	if usesClusterDNS(spec) || d.Service.Name != "" || spec.Subdomain != "" && strings.Contains(d.Name, ".svc.") {
		if kubelet, d.assumption, err = readKubeletDNS(ctx, client, d.Node); err != nil {
			return err
		}
	}
	if isOwnName(d.Lookup, spec, kubelet) {
		d.result = agentapi.LookupResult{Outcome: agentapi.LookupResolved, Detail: "the pod's own entry in /etc/hosts", Addresses: d.Addresses}
		return nil
	}
	d.result, err = lookUp(ctx, d.Node, newLookupRequest(d.Lookup, spec, kubelet))
	if err != nil {
		return fmt.Errorf("the agent on %s could not be asked: %w", d.Node, err)
	}
	return nil
}

// client returns the pod or node that resolves the name, as an argument of `kith why`.
func (d *resolution) client() string {
	if d.Pod == nil {
		return "node/" + d.Node
	}
	return d.Pod.String()
}

// subject returns the name for messages.
func (d *resolution) subject() string {
	if d.Service.Name != "" {
		return fmt.Sprintf("Service %s (ExternalName %s)", d.Service, d.Name)
	}
	return d.Name
}

// applyTo returns q with the addresses and names of a successful lookup.
func (d *resolution) applyTo(q why.Query) why.Query {
	t, names := &q.To, d.result.Names
	if d.OfSource {
		t = &q.From
	}
	*t = why.Target{
		Text: t.Text, Namespace: t.Namespace, Name: strings.ToLower(strings.TrimSuffix(d.Name, ".")),
		ResolvedIPs: d.result.Addresses, Aliases: names, Uninspected: len(names) == 0 || d.result.Untrusted,
	}
	if len(names) > 0 && !slices.Contains(names, t.Name) {
		t.Name = names[0] // domain rules see the name with its search domain
	}
	return q
}

// successHop returns the hop for a successful lookup.
func (d *resolution) successHop() why.Hop {
	const maxListed = 4
	r := d.result
	s := why.Hop{
		Kind: why.HopDNS, Node: d.Node, Verdict: why.Passes, Summary: fmt.Sprintf("%s resolves %s to %s", d.client(), d.subject(), phrase.List(r.Addresses, maxListed)),
		Notes: []string{strings.TrimSuffix("from "+r.Detail+": "+strings.Join(r.Names, " → "), ": ")},
	}
	switch {
	case d.OfSource || d.Pod == nil || d.Pod.HostNetwork:
	case len(r.Names) == 0:
		s.Notes = append(s.Notes, "domain rules do not apply, because the pod sends no DNS query")
	case r.Untrusted:
		s.Notes = append(s.Notes, fmt.Sprintf("domain rules do not apply unless you add %s to policy.nameServers", r.Server))
	case r.Server.IsLoopback():
		s.Notes = append(s.Notes, "the name server is inside the pod: if it forwarded the query, domain rules have learned these IPs")
	}
	return s
}

// failureHop returns the hop for a lookup that found no address.
func (d *resolution) failureHop() why.Hop {
	s := why.Hop{Kind: why.HopDNS, Node: d.Node, Verdict: why.Blocked, Summary: fmt.Sprintf("%s cannot resolve %s: %s", d.client(), d.subject(), d.result.Detail)}
	switch {
	case d.result.Outcome == agentapi.LookupInconclusive, d.OfSource:
		s.Verdict, s.Summary = why.Unclear, fmt.Sprintf("the IP of %s is unknown: %s", d.subject(), d.result.Detail)
	case d.assumption != "":
		s.Verdict, s.Summary = why.Unclear, "with the assumed DNS settings, "+s.Summary
	}
	if len(d.result.TriedNames) > 0 {
		s.Notes = append(s.Notes, "tried "+strings.Join(d.result.TriedNames, ", "))
	}
	if d.result.Outcome == agentapi.LookupServerError {
		s.Notes = append(s.Notes, "check the name server's log and its upstream servers")
	}
	return s
}

// traceDomain resolves the domain name at one end of q, and then traces the connection to or from its IPs.
func (r *Report) traceDomain(ctx context.Context, q why.Query, d resolution, lookUp lookupFunc) (err error) {
	if err := d.resolve(ctx, r.agents.client, lookUp); err != nil {
		d.result = agentapi.LookupResult{Outcome: agentapi.LookupInconclusive, Detail: err.Error()}
	}
	if len(d.result.Addresses) > 0 {
		err = r.traceResolved(ctx, q, d)
	} else {
		r.stopAtLookup(ctx, q, d)
	}
	r.addLookup(d)
	return err
}

// checkClusterName resolves a destination that is written as a cluster DNS name, such as api.shop, from the source pod.
// The path is already traced from the API server's objects, so a lookup that cannot be made only adds a note.
func (r *Report) checkClusterName(ctx context.Context, q why.Query, lookUp lookupFunc) error {
	host, _, _ := strings.Cut(q.To.Text, ":")
	// A name without a kind may also be that of a pod with a dot in its name.
	viaService := q.To.Kind != "" || slices.ContainsFunc(r.Hops, func(s why.Hop) bool { return s.Kind == why.HopService })
	if !viaService || q.To.Address.IsValid() || !strings.Contains(host, ".") || strings.Contains(host, "/") {
		return nil
	}
	// The final dot makes the planner treat the name as a domain, and select the client for its lookup.
	q.To = why.Target{Text: q.To.Text, Namespace: q.From.Namespace, Name: strings.TrimSuffix(host, ".") + "."}
	_, unresolved, err := findPath(ctx, r.agents.client, q)
	l, needed := unresolved.Lookup()
	if err != nil || !needed || l.Pod == nil {
		return err
	}
	l.Name = host
	d := resolution{Lookup: l}
	if err := d.resolve(ctx, r.agents.client, lookUp); err != nil {
		d.result = agentapi.LookupResult{Outcome: agentapi.LookupInconclusive, Detail: err.Error()}
	}
	switch {
	case d.result.Outcome == agentapi.LookupInconclusive:
		r.MissingPermissions = append(slices.Clip(r.MissingPermissions), fmt.Sprintf("whether %s can resolve %s: %s", d.client(), host, d.result.Detail))
	case len(d.result.Addresses) > 0 && d.isShadowed():
		err = r.traceResolved(ctx, q, d)
	case len(d.result.Addresses) > 0:
		r.Hops = slices.Insert(r.Hops, 0, d.successHop())
	case r.Verdict != why.Blocked:
		r.plannedPath = unresolved
		r.stopAtLookup(ctx, q, d)
	}
	r.addLookup(d)
	return err
}

// isShadowed reports whether the name of a Service resolved to something else, through a hosts file or an earlier
// search domain.
func (d *resolution) isShadowed() bool {
	if len(d.result.Names) == 0 {
		return true
	}
	queried, _, _ := strings.Cut(strings.ToLower(d.Name)+".", ".svc.")
	return !strings.HasPrefix(d.result.Names[0]+".", strings.TrimSuffix(queried, ".")+".svc.")
}

// traceResolved traces the connection to or from the IPs of a successful lookup.
func (r *Report) traceResolved(ctx context.Context, q why.Query, d resolution) (err error) {
	if r.snapshot, r.plannedPath, err = findPath(ctx, r.agents.client, d.applyTo(q)); err != nil {
		return err
	}
	r.checkPaths(ctx)
	r.Hops = slices.Insert(r.Hops, 0, d.successHop())
	return nil
}

// stopAtLookup sets the result for a lookup that found no address.
func (r *Report) stopAtLookup(ctx context.Context, q why.Query, d resolution) {
	hop := d.failureHop()
	cause := hop.Summary
	if d.result.Outcome == agentapi.LookupUnanswered && !d.OfSource {
		if blocker := r.traceNameServer(ctx, d, &hop); blocker != "" {
			cause += ", because the query is blocked: " + blocker
		}
	}
	hop.Notes = append(hop.Notes, "to trace the connection without DNS, pass an IP address instead of the name")
	r.otherFamily = nil
	r.Result = why.Result{
		From: q.From.Text, To: q.To.Text, Verdict: hop.Verdict, AtHop: why.HopDNS, Cause: cause, Hops: []why.Hop{hop}, MissingPermissions: r.snapshot.MissingPermissions,
	}
}

func (r *Report) addLookup(d resolution) {
	if r.Lookup = &d.result; d.assumption != "" {
		r.MissingPermissions = append(slices.Clip(r.MissingPermissions), d.assumption)
	}
}

// traceNameServer traces the path to a name server that did not respond, and adds the findings to hop. It returns what
// blocks that path, or "".
func (r *Report) traceNameServer(ctx context.Context, d resolution, hop *why.Hop) (cause string) {
	const dnsPort = 53
	to := netip.AddrPortFrom(d.result.Server, dnsPort).String()
	if d.result.TCP {
		to += "/TCP"
	} else {
		to += "/UDP"
	}
	q, err := Parse(d.client(), to, "")
	if d.Pod != nil {
		q.From = why.Target{Kind: "Pod", Namespace: d.Pod.Namespace, Name: d.Pod.Name} // the namespace may be spelled like a kind
	}
	var path Report
	if err == nil {
		path, err = Run(ctx, r.agents.client, q)
	}
	if err != nil {
		hop.Notes = append(hop.Notes, fmt.Sprintf("the path to the name server was not traced: %v", err))
		return ""
	}
	hop.Notes = append(hop.Notes, "the query "+Outcome(path.Result), fmt.Sprintf("for its path, run: kith why %s %s", d.client(), to))
	if path.Verdict != why.Blocked {
		return ""
	}
	r.blockedQuery = &path
	return path.Cause
}
