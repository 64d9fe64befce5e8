package trial

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/lintcmd/lintreport"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/policy/lint"
)

// printFindings prints the lint findings that the policies of the files would introduce in the cluster. Neither a
// finding nor an error stops the trial.
func (o Options) printFindings(ctx context.Context, client *cluster.Client, files lint.Input) {
	if len(files.Policies) == 0 {
		return
	}
	var namespaces []string
	for name := range files.Policies {
		if name.Namespace != "" {
			namespaces = append(namespaces, name.Namespace)
		}
	}
	var live manifest.Manifests
	// The change may be urgent, so all pages of all lists share the timeout of one request.
	ctx, cancel := cluster.WithTimeout(ctx, client.Timeout)
	defer cancel()
	declared, err := client.ReadLintInput(ctx, namespaces...)
	if err == nil {
		source := manifest.LiveSource(declared.Lists)
		source.Lint, source.PodCIDRs = true, []netip.Prefix{netip.MustParsePrefix("10.244.0.0/16")} // for workloads without pods
		live, err = manifest.Read(source)
	}
	if err != nil {
		fmt.Fprintf(o.Err, "warning: the policies were not linted: %v\n", err)
		return
	}
	live.Lint.HasUnreadForeignPolicies = declared.HasUnreadForeignPolicies
	for _, text := range declared.UnreadInputs {
		fmt.Fprintln(o.Err, "note: lint did not check "+text)
	}
	after := live.Lint.WithPolicies(files, time.Now())
	fmt.Fprint(o.Err, lintreport.Text(lint.WarningsOfChange(live.Lint, after, slices.Collect(maps.Keys(files.Policies)))))
	if found := lint.NewFindings(live.Lint, after); len(found) > 0 {
		fmt.Fprintf(o.Out, "%s\n\n%s", lintreport.NewFindingsHeading(found), lintreport.Text(found))
	}
}
