package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"

	"github.com/kithnet/kith/cli/internal/kinds"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/podlabels"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/history"
)

// trafficHistories is the resource of the namespaces' traffic histories.
var trafficHistories = KithResource(kinds.TrafficHistory)

// HistorySetting is the configuration that turns on the traffic history.
const HistorySetting = "flows.history: true"

// ErrNoHistory means that none of the requested namespaces has a traffic history that the user may read.
var ErrNoHistory = errors.New("no traffic history")

// HistoryQuery selects entries of traffic histories.
type HistoryQuery struct {
	Namespaces []string  // empty for all, which needs cluster-wide access
	Since      time.Time // omit connections that certainly ended earlier; zero for no limit
	// Pods are optional. They show which IPs the pod network has, and which namespaces should have a history.
	Pods []identity.Pod
}

// ReadHistory returns the traffic histories of namespaces as flow records (see [flow.Summary]), with their coverage. A
// connection has one record for each end that is in one of the namespaces. If there is no history to read, the error
// wraps ErrNoHistory, and also the API server's error if RBAC forbids the request.
func (c *Client) ReadHistory(ctx context.Context, q HistoryQuery) (Traffic, error) {
	histories, unreadable, err := c.readHistories(ctx, q.Namespaces)
	switch {
	case apierrors.IsForbidden(err):
		return Traffic{}, fmt.Errorf("%w can be read (%w)", ErrNoHistory, err)
	case err != nil:
		return Traffic{}, err
	case len(histories) == 0 && len(unreadable) > 0:
		return Traffic{}, fmt.Errorf("%s; --source agents reads the agents' records instead", unreadable[0])
	case len(histories) == 0:
		return Traffic{}, fmt.Errorf("%w exists for %s", ErrNoHistory, describeNamespaces(q.Namespaces))
	}
	t := q.traffic(histories, time.Now())
	t.Gaps = append(t.Gaps, unreadable...)
	return t, nil
}

// readHistories returns the histories that exist, by namespace, and a gap for each that cannot be decoded.
func (c *Client) readHistories(ctx context.Context, namespaces []string) (histories map[string]history.History, unreadable []Gap, err error) {
	histories = map[string]history.History{}
	add := func(u *unstructured.Unstructured) error {
		if u.GetName() != history.ObjectName {
			return nil
		}
		text, err := u.MarshalJSON()
		if err != nil {
			return err
		}
		if h, err := history.Decode(text); err != nil {
			unreadable = append(unreadable, Gap{Namespace: u.GetNamespace(), Reason: err.Error(), unverified: true})
		} else {
			histories[u.GetNamespace()] = h
		}
		return nil
	}
	if len(namespaces) == 0 {
		if err := c.Each(ctx, trafficHistories, add); err != nil && !apierrors.IsNotFound(err) {
			return nil, nil, err
		}
	}
	for _, namespace := range namespaces {
		u, err := c.Dynamic(trafficHistories.In(namespace)).Get(ctx, history.ObjectName, metav1.GetOptions{})
		if err == nil {
			err = add(u)
		}
		if err != nil && !apierrors.IsNotFound(err) {
			return nil, nil, RequestError("get", trafficHistories.In(namespace), err)
		}
	}
	return histories, unreadable, nil
}

// traffic converts histories to records and coverage.
func (q HistoryQuery) traffic(histories map[string]history.History, now time.Time) Traffic {
	t := Traffic{Coverage: Coverage{Sources: []Source{FromHistory}}, NamespaceLabels: map[string]map[string]string{}}
	converter := newEntryConverter(q.Pods)
	for _, namespace := range slices.Sorted(maps.Keys(histories)) {
		h := histories[namespace]
		covered := h.Coverage(now)
		t.addHistoryCoverage(namespace, covered, q.Since)
		if !covered.Stale && !covered.Until.After(latest(covered.Since, q.Since)) {
			const problem = "no agent has verified the history for this period yet"
			reason := problem + "; the next check is due by " + formatTime(h.NextCheck)
			t.Gaps = append(t.Gaps, Gap{Namespace: namespace, Reason: reason, sharedReason: problem, unverified: true})
		}
		if names := q.newWorkloads(namespace, h); names != "" {
			reason := fmt.Sprintf("%s started after the last check of the history, and no connection is stored yet; the next check is due by %s", names, formatTime(h.NextCheck))
			t.Gaps = append(t.Gaps, Gap{Namespace: namespace, Reason: reason, onlyInHistory: true})
		}
		t.Gaps = append(t.Gaps, q.startupGaps(namespace, covered.Since)...)
		for name, n := range h.Namespaces {
			t.NamespaceLabels[name] = n.Labels
		}
		for _, e := range h.Entries {
			_, hasPeerHistory := histories[e.Peer.Namespace]
			if e.Subject.Namespace == namespace && !(e.DeniedByPeer && hasPeerHistory) && !e.LastSeen.Add(history.RefreshInterval).Before(q.Since) {
				t.Records = append(t.Records, converter.record(e, covered.Until))
			}
		}
	}
	for _, namespace := range q.expectedNamespaces() {
		if _, exists := histories[namespace]; !exists {
			t.Gaps = append(t.Gaps, Gap{Namespace: namespace, Reason: "the namespace has no readable traffic history", unverified: true})
		}
	}
	t.Records = withOtherDomains(t.Records)
	flow.Sort(t.Records)
	return t
}

// newWorkloads lists the workloads of q.Pods that a namespace's history does not cover yet. Such a workload has no
// entry, and all its pods were created after the history was last verified.
func (q HistoryQuery) newWorkloads(namespace string, h history.History) string {
	isNew := map[string]bool{}
	for _, p := range q.Pods {
		if p.Namespace == namespace {
			name := history.WorkloadName(p.Name, flow.InferWorkload(p.Name, p.Labels))
			wasNew, isKnown := isNew[name]
			isNew[name] = (wasNew || !isKnown) && !h.CompleteUntil.IsZero() && p.Created.After(h.CompleteUntil)
		}
	}
	for _, e := range h.Entries {
		delete(isNew, e.Subject.Name)
	}
	maps.DeleteFunc(isNew, func(_ string, isNew bool) bool { return !isNew })
	return output.Abbreviate(slices.Sorted(maps.Keys(isNew)))
}

// startupGaps returns the gaps for a namespace's workloads whose pods are all older than its history, or else than the
// requested period.
func (q HistoryQuery) startupGaps(namespace string, recordedSince time.Time) (gaps []Gap) {
	add := func(workloads []string, problem string, template Gap) {
		if g := template; len(workloads) > 0 {
			g.Namespace, g.workloads = namespace, workloads
			g.Reason, g.sharedReason = "no pod of "+output.Abbreviate(workloads)+" "+problem, "no pod "+problem
			gaps = append(gaps, g)
		}
	}
	const beforeHistory = "has started since recording began, so connections made only at startup are missing"
	template := Gap{OnlyStartup: true, Minor: len(q.Namespaces) == 0}
	restartable, others := q.workloadsStartedBefore(namespace, recordedSince)
	add(restartable, beforeHistory+"; restart those workloads once", template)
	add(others, beforeHistory, template)
	if len(gaps) == 0 && q.Since.After(recordedSince) {
		const beforePeriod = "has started in this period, so connections made only at startup or in a rejoin are missing; use a longer period"
		add(slices.Concat(q.workloadsStartedBefore(namespace, q.Since)), beforePeriod, Gap{OnlyStartup: true, Minor: true})
	}
	return gaps
}

// workloadsStartedBefore returns the workloads of q.Pods in a namespace whose pods are all older than since.
func (q HistoryQuery) workloadsStartedBefore(namespace string, since time.Time) (restartable, others []string) {
	const maxSchedulingDelay = time.Minute // a history starts when its first pod gets a node
	newest := map[string]identity.Pod{}
	for _, p := range q.Pods {
		if p.Namespace == namespace && p.Node != "" && !p.Created.IsZero() {
			name := history.WorkloadName(p.Name, flow.InferWorkload(p.Name, p.Labels))
			if p.Created.After(newest[name].Created) {
				newest[name] = p
			}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(newest)) {
		switch {
		case since.Sub(newest[name].Created) <= maxSchedulingDelay:
		case supportsRolloutRestart(name, newest[name].Labels):
			restartable = append(restartable, name)
		default:
			others = append(others, name)
		}
	}
	return restartable, others
}

// supportsRolloutRestart reports whether kubectl rollout restart applies to the workload of a pod. An operator may copy
// the label from which flow.InferWorkload derives a StatefulSet or a DaemonSet, so a second label must confirm those.
func supportsRolloutRestart(workload string, podLabels map[string]string) bool {
	switch kind, _, _ := strings.Cut(workload, "/"); kind {
	case "Deployment":
		return true
	case "StatefulSet":
		return podLabels[podlabels.ControllerRevisionHash] != ""
	case "DaemonSet":
		return podLabels[podlabels.PodTemplateGeneration] != ""
	}
	return false
}

// expectedNamespaces returns the selected namespaces that have pods.
func (q HistoryQuery) expectedNamespaces() []string {
	expected := map[string]bool{}
	for _, p := range q.Pods {
		if len(q.Namespaces) == 0 || slices.Contains(q.Namespaces, p.Namespace) {
			expected[p.Namespace] = true
		}
	}
	return slices.Sorted(maps.Keys(expected))
}

// addHistoryCoverage narrows the period to the part that one namespace's history covers, and adds that history's gaps.
func (c *Coverage) addHistoryCoverage(namespace string, covered history.Coverage, since time.Time) {
	c.Since = latest(c.Since, covered.Since, since)
	if c.Until.IsZero() || covered.Until.Before(c.Until) {
		c.Until = covered.Until
	}
	c.Until = latest(c.Until, c.Since)
	for _, g := range covered.Gaps {
		if g.Until.Before(since) {
			continue
		}
		gap := Gap{
			Namespace: namespace, Node: g.Node, From: g.From, Reason: g.Description(), OnlyDenials: !g.Cause.AffectsAllowed(),
			Minor: g.IsBrief(), unverified: g.Cause == history.CauseStopped && g.Ongoing,
		}
		if !g.Ongoing {
			gap.Until = g.Until
		}
		c.Gaps = append(c.Gaps, gap)
	}
}

// entryConverter converts history entries to flow records. It gives equal endpoints the same pod name, so that the two
// ends of a connection can be matched.
type entryConverter struct {
	podNetworks   []netip.Prefix // IPv4 and IPv6; the family that the pods use is first
	podNameByKey  map[string]string
	variantCounts map[string]int // number of label sets, by workload
	recordCount   int
}

// newEntryConverter estimates the pod networks from the IPs of pods, because a namespace's user cannot read the Nodes.
func newEntryConverter(pods []identity.Pod) *entryConverter {
	ipv4, ipv6 := netip.MustParsePrefix("10.244.0.0/16"), netip.MustParsePrefix("fd00:10:244::/48")
	usesIPv6 := false
	for _, p := range pods {
		for i, a := range p.Addresses {
			if a.Is4() {
				ipv4 = netip.PrefixFrom(a, ipv4.Bits()).Masked()
			} else {
				ipv6, usesIPv6 = netip.PrefixFrom(a, ipv6.Bits()).Masked(), i == 0
			}
		}
	}
	networks := []netip.Prefix{ipv4, ipv6}
	if usesIPv6 {
		slices.Reverse(networks)
	}
	return &entryConverter{podNetworks: networks, podNameByKey: map[string]string{}, variantCounts: map[string]int{}}
}

// record converts an entry of a history that is verified until the given time.
func (c *entryConverter) record(e history.Entry, verifiedUntil time.Time) flow.Record {
	// flow.Deduplicate treats records with equal times and IPs as duplicates, so each record gets its own nanosecond.
	c.recordCount++
	r := flow.Record{
		Time: e.LastSeen.Add(time.Duration(c.recordCount)), Direction: flow.Direction(e.Direction), Verdict: flow.Verdict(e.Verdict), Protocol: e.Protocol, Count: 1,
		Summary: &flow.Summary{
			First: e.FirstSeen, Repeated: e.Repeated, LongLived: e.LongLived, Scan: e.Scan,
			Services: strings.Join(e.Services, " "),
			// Agents look for open connections every LongLivedAfter, and mark a connection as long-lived when they find
			// it twice. A younger entry may therefore still become long-lived.
			Recent: e.FirstSeen.Add(2 * history.LongLivedAfter).After(verifiedUntil),
		},
	}
	if e.Repeated {
		r.Count = 2
	}
	if e.DeniedByPeer {
		r.Direction, r.FromNotice = flow.Ingress, true
	}
	if e.Audit != "" {
		r.Audit = &flow.Audit{Verdict: flow.Verdict(e.Audit)}
	}
	if e.Answered || e.Unanswered {
		r.FinalStats = &flow.FinalStats{Answered: e.Answered}
	}
	r.Service, r.ViaNodePort, r.ViaNode = e.NodePort, e.NodePort.IsValid(), e.ViaNode
	if len(e.Services) > 0 {
		r.ServiceName = e.Services[0]
	}
	client, server := e.Endpoints()
	cidrs := e.PeerCIDRs
	if ip := e.NodePort.Addr(); len(cidrs) == 0 && ip.IsValid() { // the pods need IPs in the node port's family
		cidrs = []netip.Prefix{netip.PrefixFrom(ip, ip.BitLen())}
	}
	r.Source, r.Destination = c.endpoint(client, cidrs, flow.Egress), c.endpoint(server, cidrs, flow.Ingress)
	r.Destination.Port, r.Destination.Summary.PortNames = e.Port, e.PortNames
	r.Destination.DomainExpired = e.DomainExpired && r.Destination.Domain != ""
	if r.Destination.Domain != "" {
		r.Destination.OtherDomains = strings.Join(e.OtherDomains, " ")
	}
	if client.Key() == server.Key() {
		r.Destination.Pod += otherReplicaSuffix
	}
	return r
}

// endpoint converts the endpoint at one end of a connection whose peer has the given CIDRs.
func (c *entryConverter) endpoint(e history.Endpoint, peerCIDRs []netip.Prefix, at flow.Direction) flow.Endpoint {
	network := c.podNetworks[0]
	if len(peerCIDRs) > 0 && peerCIDRs[0].Addr().Is4() != network.Addr().Is4() {
		network = c.podNetworks[1]
	}
	p := flow.Endpoint{Address: flow.PlaceholderIP(network, at), Summary: &flow.EndpointSummary{CIDRs: c.podNetworks, OmittedLabels: e.OmittedLabels}}
	if e.Kind == history.KindWorkload {
		p.Owner = &flow.Owner{Namespace: e.Namespace, Pod: c.podName(e), Workload: e.Name, Labels: knownLabels(e)}
		return p
	}
	p.Summary = &flow.EndpointSummary{Name: e.Name, CIDRs: peerCIDRs, Unidentified: e.Kind == history.KindUnknown || len(peerCIDRs) == 0}
	if len(peerCIDRs) > 0 {
		p.Address = peerCIDRs[0].Addr()
	}
	switch {
	case e.Kind == history.KindAPIServer:
		p.APIServer, p.Summary.Name = true, "API server"
	case e.Kind == history.KindDomain:
		p.Domain, p.Aliases = e.Name, strings.Join(e.Aliases, " ")
	case e.Kind == history.KindNode:
		p.Owner, p.Summary.Name = &flow.Owner{Node: e.Name}, "node "+e.Name
	case e.Kind == history.KindUnknown:
		p.Summary.Name = "unknown"
	case e.Name == history.Wildcard:
		p.Summary.Name = "external hosts"
	}
	return p
}

// knownLabels returns the recorded labels of a workload. For a Job, it restores the omitted job-name labels from the
// Job's name.
func knownLabels(e history.Endpoint) map[string]string {
	job, isJob := strings.CutPrefix(e.Name, "Job/")
	if !isJob || strings.Contains(job, history.Wildcard) {
		return e.Labels
	}
	all := labels.Merge(e.Labels, nil)
	for _, key := range []string{podlabels.JobName, podlabels.UnprefixedJobName} {
		if slices.Contains(e.OmittedLabels, key) {
			all[key] = job
		}
	}
	return all
}

// podName returns kind/name for the first label set of a workload, and adds a number for further ones.
func (c *entryConverter) podName(e history.Endpoint) string {
	key := e.Key()
	if c.podNameByKey[key] == "" {
		suffix := ""
		if c.variantCounts[e.String()]++; c.variantCounts[e.String()] > 1 {
			suffix = fmt.Sprintf(" (%d)", c.variantCounts[e.String()])
		}
		c.podNameByKey[key] = cmp.Or(e.Name, "Pod/*") + suffix
	}
	return c.podNameByKey[key]
}
