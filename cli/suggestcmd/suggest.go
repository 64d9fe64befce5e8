// Package suggestcmd generates least-privilege policies and renders them as manifests.
package suggestcmd

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/phrase"
	overlaykube "github.com/kithnet/kith/overlay/kube"
	"github.com/kithnet/kith/policy/matrix"
	"github.com/kithnet/kith/policy/software"
	"github.com/kithnet/kith/policy/suggest"
)

// Input holds the objects and the connections from which policies are generated.
type Input struct {
	manifest.Manifests
	Traffic cluster.Traffic

	missingPermissions []string // what the user may not read
	partialNamespaces  []string // the peers' namespaces whose pods the user may not read
	idleWorkloads      []suggest.Target
	snapshot           cluster.Snapshot                    // empty for files
	accounts           map[identity.PodKey]suggest.Account // nil if they are unknown
}

// ReadCluster reads the cluster's objects and the connections of source.Namespaces. It needs access only to those
// namespaces, unless there are none.
func ReadCluster(ctx context.Context, client *cluster.Client, source cluster.FlowSource) (Input, error) {
	snapshot, err := client.Snapshot(ctx, source.Namespaces...)
	if err != nil {
		return Input{}, err
	}
	frontends, unchecked, err := client.Frontends(ctx, source.Namespaces)
	if err != nil {
		return Input{}, err
	}
	live := manifest.LiveSource(snapshot.Manifests())
	live.LiveLists = frontends
	found, err := manifest.Read(live)
	if err != nil {
		return Input{}, err
	}
	in, err := ReadTraffic(ctx, client, found, source)
	if err != nil {
		return Input{}, err
	}
	in.snapshot = snapshot
	in.noteMissingAccess(snapshot, source.Namespaces)
	in.missingPermissions = append(in.missingPermissions, unchecked...)
	in.Suggest.PodCIDRs = readPodCIDRs(ctx, client)
	err = in.readControllers(ctx, client, "", source.Namespaces) // the selectors of peers need templates too
	return in, err
}

// readPodCIDRs returns the agents' podCIDRs, or else kubeadm's podSubnet. After an error, such as a missing permission,
// it returns nil. A rule that needs the pod range then says that the range is an estimate.
func readPodCIDRs(ctx context.Context, client *cluster.Client) []netip.Prefix {
	if settings, _ := client.AgentSettings(ctx); len(settings.PodCIDRs()) > 0 {
		return settings.PodCIDRs()
	}
	addresses, _ := overlaykube.ReadCluster(ctx, client.API)
	return addresses.PodRanges
}

// noteMissingAccess records what the snapshot lacks outside the readable namespaces.
func (in *Input) noteMissingAccess(snapshot cluster.Snapshot, readable []string) {
	in.Cluster.Namespaces = in.Traffic.WithPeerNamespaces(snapshot, in.Cluster.Namespaces)
	in.missingPermissions = in.Traffic.Unchecked(snapshot)
	for _, n := range in.Cluster.Namespaces {
		if !snapshot.HasAllPods() && !slices.Contains(readable, n.Name) {
			in.partialNamespaces = append(in.partialNamespaces, n.Name)
		}
	}
}

// ReadTraffic reads the connections of source.Namespaces for the given objects. k may be nil if source.File is set.
func ReadTraffic(ctx context.Context, client *cluster.Client, found manifest.Manifests, source cluster.FlowSource) (Input, error) {
	source.Pods = slices.DeleteFunc(slices.Clone(found.Cluster.Pods), func(p identity.Pod) bool {
		return len(source.Namespaces) > 0 && !slices.Contains(source.Namespaces, p.Namespace)
	})
	// A placeholder lacks the name and labels from which a real pod's workload is inferred, and a recorded pod may have
	// its name. It is therefore named like a workload in a traffic history.
	found.Cluster.Pods = slices.Clone(found.Cluster.Pods)
	for i, p := range found.Cluster.Pods {
		if workload := found.Suggest.Placeholders[p.Key()]; workload != "" {
			found.Cluster.Pods[i].Name = workload + " " + p.Name
		}
	}
	source.Frontends, source.Backends = found.Frontends, found.Cluster.Pods
	traffic, err := source.Read(ctx, client)
	traffic.Gaps = slices.DeleteFunc(traffic.Gaps, func(g cluster.Gap) bool { return g.OnlyDenials })
	return Input{Manifests: found, Traffic: traffic}, err
}

// CheckAgents returns an error if an agent did not respond and there is no history in its place. Policies generated
// without that node's records would deny the traffic of its pods.
func (in Input) CheckAgents() error {
	var missing []string
	for _, g := range in.Traffic.Gaps {
		if g.Unresponsive {
			missing = append(missing, g.String())
		}
	}
	if len(missing) == 0 || in.Traffic.Uses(cluster.FromHistory) {
		return nil
	}
	return fmt.Errorf("%s: no policies were generated, because they would deny the traffic of that node's pods", strings.Join(missing, "; "))
}

// HasGaps reports whether connections that the policies should allow may be missing from the records.
func (in Input) HasGaps() bool {
	return slices.ContainsFunc(in.Traffic.Gaps, func(g cluster.Gap) bool { return !g.Minor })
}

// Generate returns the policies for the targets and options in q, and their manifests. As a safety check, it parses the
// generated manifests and verifies that the parsed policies allow the recorded connections.
func (in Input) Generate(req suggest.Request, format output.Format) (suggest.Result, []byte, error) {
	req.Cluster, req.Records = in.Cluster, in.Traffic.Records
	req.PartialNamespaces, req.OmitCoverageNotes = in.partialNamespaces, true
	req.Frontends, req.ConfiguredPodCIDRs = in.Frontends, in.Suggest.PodCIDRs
	req.Templates, req.NamespacePolicies = in.Suggest.Templates, in.Suggest.NamespacePolicies
	req.HasProxyOnNodes = slices.ContainsFunc(in.HostNetworkEndpoints, func(e matrix.Endpoint) bool { return software.IsIngressController(e.Labels) })
	req.HasDNSCache = in.HasDNSCache()
	req.Accounts, req.LacksClusterPolicies = in.accounts, in.snapshot.LacksClusterPolicies()
	floorObstacle := in.floorObstacle(req)
	req.WithFloor = req.WithFloor && floorObstacle == ""
	result, err := suggest.Suggest(req)
	if err != nil {
		return result, nil, err
	}
	result.Notes = append(result.Notes, in.idleWorkloadNotes(req)...)
	in.reportUnknownOperators(req, &result)
	if floorObstacle != "" && result.AdmitsOperators {
		result.Notes = append(result.Notes, "there is no floor, so later namespaces stay open, because "+floorObstacle)
	}
	text, err := in.renderPolicies(result.Policies, format)
	if err != nil || len(result.Policies) == 0 {
		return result, text, err
	}
	parsed, err := manifest.Read(manifest.Source{Paths: []string{"-"}, Stdin: bytes.NewReader(text), StdinName: "the suggestion", MaxElements: in.MaxElements})
	if err != nil {
		return result, nil, fmt.Errorf("read what would be suggested: %w", err)
	}
	return result, text, result.Check(parsed.Cluster.Policies)
}

// floorObstacle returns why the floor that req asks for cannot be written, or "".
func (in Input) floorObstacle(req suggest.Request) string {
	switch {
	case !req.WithFloor:
	case req.ByAddress:
		return "--addresses avoids the peers that only Kith understands"
	case in.snapshot.Pods != nil && in.snapshot.ClusterPolicyVersion == "":
		return "the cluster does not serve ClusterNetworkPolicies"
	}
	return ""
}

// PrintSummary lists the connections that the policies do not allow, and states which period they were generated from.
// Each line starts with prefix.
func (in Input) PrintSummary(to io.Writer, prefix string, r suggest.Result) {
	var lines []string
	for _, note := range r.Notes {
		lines = append(lines, "note: "+note)
	}
	if len(r.Omissions) > 0 {
		lines = append(lines, "Recorded but not allowed:")
	}
	for _, l := range r.Omissions {
		lines = append(lines, "  "+l.String())
	}
	for _, text := range r.OpenQuestions {
		lines = append(lines, "Undecided: "+text)
	}
	switch {
	case r.AllowedCount == 0 && len(r.Policies) == 0:
		lines = append(lines, "No recorded connections are suitable for generating policies.")
	case len(r.Policies) == 0 && len(r.Omissions) > 0:
		lines = append(lines, "No policies were generated: the current ones isolate the workloads and allow their other recorded connections.")
	case len(r.Policies) == 0:
		lines = append(lines, "No new policies are needed: the current ones isolate the workloads and allow their recorded connections.")
	case in.Traffic.Uses(cluster.FromHistory):
		lines = append(lines, fmt.Sprintf("Policies: %d", len(r.Policies)))
	default:
		lines = append(lines, fmt.Sprintf("Policies: %d, generated from connections since %s: %d", len(r.Policies), r.Since.UTC().Format(time.RFC3339), r.AllowedCount))
	}
	if r.WidenedCount > 0 {
		lines = append(lines, fmt.Sprintf("Rules that go beyond the recording: %d, each with its reason in a YAML comment", r.WidenedCount))
	}
	lines = slices.Concat(lines, in.Traffic.Lines(cluster.MaxListedGaps), cluster.UncheckedLines(in.missingPermissions))
	if in.HasGaps() && len(r.Policies) > 0 {
		lines = append(lines, "warning: the policies may deny connections that were not recorded")
	}
	for _, line := range lines {
		fmt.Fprintln(to, prefix+phrase.OneLine(line))
	}
}
