// Package suggest generates least-privilege policies and renders them as manifests.
package suggest

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/cmd/kith/internal/output"
	"github.com/kithnet/kith/cmd/kith/manifest"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/least"
)

// Generate returns the suggested policies and their manifests. As a safety check, it parses the generated manifests and
// verifies that the parsed policies allow the recorded connections.
func Generate(q least.Question, format output.Format) (least.Result, []byte, error) {
	result, err := least.Suggest(q)
	if err != nil {
		return result, nil, err
	}
	text, err := renderPolicies(result.Policies, format)
	if err != nil || len(result.Policies) == 0 {
		return result, text, err
	}
	again, err := manifest.Read(manifest.Source{Paths: []string{"-"}, Stdin: bytes.NewReader(text), StdinName: "the suggestion"})
	if err != nil {
		return result, nil, fmt.Errorf("read what would be suggested: %w", err)
	}
	return result, text, result.Check(again.Cluster.Policies)
}

// CompleteRecords loads the flow records, and fails if any node does not respond. Policies generated without that
// node's records would deny the traffic of its pods.
func CompleteRecords(ctx context.Context, k *cluster.Client, source cluster.FlowSource) ([]flow.Record, error) {
	records, missing, err := source.Records(ctx, k)
	if err == nil && len(missing) > 0 {
		err = fmt.Errorf("%s: no policies were generated, because they would deny the traffic of that node's pods", strings.Join(missing, "; "))
	}
	return records, err
}

// Explain writes a summary of the flows that the policies were generated from, and lists the flows that they do not
// allow. Each line starts with prefix.
func Explain(to io.Writer, prefix string, r least.Result) {
	for _, note := range r.Notes {
		fmt.Fprintln(to, prefix+"note: "+note)
	}
	if len(r.Left) > 0 {
		fmt.Fprintln(to, prefix+"Recorded but not allowed:")
	}
	for _, l := range r.Left {
		fmt.Fprintln(to, prefix+"  "+l.String())
	}
	switch {
	case r.Seen == 0:
		fmt.Fprintln(to, prefix+"No recorded connections are suitable for generating policies.")
	case len(r.Policies) == 0:
		fmt.Fprintln(to, prefix+"No new policies are needed: the current ones isolate the workloads and allow their recorded connections.")
	default:
		fmt.Fprintf(to, "%sPolicies: %d, generated from connections since %s: %d\n", prefix, len(r.Policies), r.Since.UTC().Format(time.RFC3339), r.Seen)
	}
}
