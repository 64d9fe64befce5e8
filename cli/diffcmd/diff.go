// Package diffcmd evaluates policy changes, for `kith policy diff` and `dry-run`.
package diffcmd

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/interrupt"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy/diff"
	"github.com/kithnet/kith/policy/lint"
)

// DiffOptions name two versions of a set of policies, and the objects that both share.
type DiffOptions struct {
	Old, New string // each is a file, a directory, a git REV:PATH, or "-" to read Shared.Stdin
	Shared   manifest.Source
	Flows    string // a file of recorded flows; optional
	Grouping diff.Grouping
}

// Diff compares the two versions. It writes notes about the manifests to w.
func Diff(ctx context.Context, o DiffOptions, w io.Writer) (DiffReport, error) {
	o.Shared.NodeFirewalls, o.Shared.Lint = true, true
	versions, err := o.readVersions(ctx)
	if err != nil {
		return DiffReport{}, err
	}
	before, after := versions[0], versions[1]
	oldFirewalls, oldNotes := firewallsToCompare(before, after)
	newFirewalls, newNotes := firewallsToCompare(after, before)
	printNotes(w, []string{o.Old, o.New}, [2][]string{append(otherNotes(before), oldNotes...), append(otherNotes(after), newNotes...)})
	r := DiffReport{result: diff.Compare(before.Cluster, after.Cluster, o.Grouping), hostNetworkChanges: hostNetworkChanges(before, after)}
	for _, name := range slices.Concat(after.UnevaluatedChanges, before.UnevaluatedChanges) {
		r.omissions = append(r.omissions, "a change to "+name)
	}
	for _, field := range after.UnknownChanges {
		r.hasUnknownChanges = true
		r.markInconclusive("the effect of a placeholder in " + field + "; substitute it in both versions")
	}
	if before.LacksObjects || after.LacksObjects { // the omissions name them
		r.hasUnknownChanges, r.inconclusive = true, true
	}
	if isEmpty(before) && isEmpty(after) {
		problem := fmt.Errorf("neither %s nor %s contains a supported policy, a workload or a pod", o.Old, o.New)
		if len(r.omissions) == 0 {
			printNotes(w, []string{o.Old, o.New}, [2][]string{before.Omissions, after.Omissions})
			return DiffReport{}, problem
		}
		r.markInconclusive("any connection, because " + problem.Error())
	}
	r.omissions = append(r.omissions, slices.Compact(slices.Sorted(slices.Values(slices.Concat(before.Omissions, after.Omissions))))...)
	if r.result.TooComplex {
		r.markInconclusive("pods that are not in the input, because the selectors are too complex; compare fewer policies at a time")
	}
	r.findings = lint.NewFindings(before.Lint, after.Lint)
	r.compareServices(before, after)
	r.compareGateways(before, after)
	r.compareFirewalls(oldFirewalls, newFirewalls, after.Cluster.APIServer)
	if o.Flows == "" {
		return r, nil
	}
	traffic, err := cluster.FlowSource{File: o.Flows}.Read(ctx, nil)
	if err != nil {
		return DiffReport{}, err
	}
	flows := diff.EvaluateRecords(before.Cluster, after.Cluster, traffic.Records)
	r.lineUsage = r.result.LineUsage(flows)
	for _, gap := range traffic.Gaps {
		r.flowGaps = append(r.flowGaps, gap.String())
	}
	if len(flows) == 0 {
		r.flowGaps = append(r.flowGaps, o.Flows+" contains no connections")
	}
	if n := r.result.UnmatchedCount(flows); n > 0 {
		r.flowGaps = append(r.flowGaps, fmt.Sprintf("connections of pods that are not in the input were not counted: %d", n))
	}
	return r, nil
}

// otherNotes returns the notes of m that the report does not list as not compared.
func otherNotes(m manifest.Manifests) []string {
	return slices.DeleteFunc(slices.Clone(m.Notes), func(note string) bool { return slices.Contains(m.Omissions, note) })
}

func isEmpty(m manifest.Manifests) bool {
	return len(m.Endpoints)+len(m.HostNetworkEndpoints)+len(m.Cluster.Policies)+len(m.Cluster.Audited)+len(m.NodeFirewalls)+len(m.EgressGateways) == 0
}

func (o DiffOptions) readVersions(ctx context.Context) (versions [2]manifest.Manifests, err error) {
	defer interrupt.Cleanup(ctx, "deleting temporary files")()
	var at [2]revision
	names := []string{o.Old, o.New}
	for v, name := range names {
		if at[v] = (revision{name: name, path: name}); !isRevision(name) {
			continue
		}
		if at[v], err = checkOut(ctx, name); err != nil {
			return versions, err
		}
		defer at[v].remove()
		if err := at[v].checkRootRelativePath(ctx, names[1-v]); err != nil {
			return versions, err
		}
	}
	if at[0].absent && at[1].absent {
		return versions, fmt.Errorf("neither %s nor %s exists", o.Old, o.New)
	}
	o.Shared.LintFileName = at[1].restorePaths
	if versions, err = readUntilCanceled(ctx, o.Shared, [2]string{at[0].path, at[1].path}); err != nil {
		return versions, revisionError{revisionError{err, at[0]}, at[1]}
	}
	for v, m := range versions {
		for _, texts := range [][]string{m.Notes, m.Omissions, m.UnevaluatedChanges, m.UnknownChanges} {
			for i := range texts {
				texts[i] = at[1-v].restorePaths(at[v].restorePaths(texts[i]))
			}
		}
		if links := slices.Sorted(maps.Keys(at[v].links)); len(links) > 0 {
			const maxListed = 5
			versions[v].LacksObjects = m.LacksObjects || at[v].mayHaveChangedLink(ctx, at[1-v])
			versions[v].Omissions = append(m.Omissions, fmt.Sprintf("links and submodules in %s: %q", at[v].name, phrase.List(links, maxListed)))
		}
		if at[v].absent {
			versions[v].Notes = append(m.Notes, "the path does not exist in this revision and is treated as empty")
			versions[v].Omissions = append(m.Omissions, at[v].name+", which does not exist and counts as empty")
		}
	}
	return versions, nil
}

// readUntilCanceled is like manifest.ReadVersions, but abandons the read when ctx is canceled. A read of standard input
// can block forever, and the caller has temporary files to delete.
func readUntilCanceled(ctx context.Context, shared manifest.Source, paths [2]string) ([2]manifest.Manifests, error) {
	var versions [2]manifest.Manifests
	done := make(chan error, 1)
	go func() {
		var err error
		versions, err = manifest.ReadVersions(shared, paths)
		done <- err
	}()
	select {
	case err := <-done:
		return versions, err
	case <-ctx.Done():
		return [2]manifest.Manifests{}, cluster.ErrInterrupted
	}
}

// printNotes prints the notes about the old and the new version. A note that applies to both is printed once. Every
// other note is prefixed with the name of its version.
func printNotes(w io.Writer, names []string, notes [2][]string) {
	for i, some := range notes {
		for _, note := range some {
			switch both := slices.Contains(notes[1-i], note); {
			case both && i == 0:
				fmt.Fprintln(w, "note: "+note)
			case !both:
				fmt.Fprintf(w, "note: %s: %s\n", names[i], note)
			}
		}
	}
}
