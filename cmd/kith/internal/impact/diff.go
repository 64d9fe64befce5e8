// Package impact evaluates policy changes, for `kith policy diff` and `dry-run`.
package impact

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/netip"
	"slices"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/cmd/kith/manifest"
	"github.com/kithnet/kith/policy/diff"
)

// DiffOptions name two versions of a set of policies, and the objects that both share.
type DiffOptions struct {
	Old, New  string   // a file, a directory or REV:PATH
	Files     []string // shared manifests; - is Stdin
	Stdin     []byte
	Live      bool // Stdin was listed by an API server
	Namespace string
	PodCIDRs  []netip.Prefix
	Flows     string // a file of recorded flows; optional
}

// Diff compares the two versions. It writes notes about the manifests to w.
func Diff(ctx context.Context, o DiffOptions, w io.Writer) (DiffReport, error) {
	names := []string{o.Old, o.New}
	var versions [2]manifest.Manifests
	var notes [2][]string
	for i, name := range names {
		var err error
		if versions[i], notes[i], err = o.version(ctx, name); err != nil {
			return DiffReport{}, err
		}
	}
	printNotes(w, names, notes)
	if len(versions[0].Ends)+len(versions[1].Ends) == 0 {
		return DiffReport{}, errors.New("there is no pod, and no workload that makes one: name the workloads that both versions share with -f, " +
			"or take the cluster's pods with --live")
	}
	shown := DiffReport{Result: diff.Between(versions[0].Cluster, versions[1].Cluster)}
	if o.Flows != "" {
		records, err := cluster.ReadFlows(o.Flows)
		if err != nil {
			return DiffReport{}, err
		}
		shown.uses = shown.Result.Uses(diff.Judge(versions[0].Cluster, versions[1].Cluster, records))
	}
	return shown, nil
}

// version reads what is shared and one of the two versions, and returns what there is to note.
func (o DiffOptions) version(ctx context.Context, name string) (found manifest.Manifests, notes []string, err error) {
	at := revision{name: name, path: name}
	if isRevision(name) {
		if at, err = checkOut(ctx, name); err != nil {
			return found, nil, err
		}
		defer at.remove()
	}
	source := manifest.Source{
		Paths: append(slices.Clone(o.Files), at.path), Stdin: bytes.NewReader(o.Stdin), Live: o.Live, Namespace: o.Namespace, PodCIDRs: o.PodCIDRs,
	}
	if found, err = manifest.Read(source); err != nil {
		return found, nil, inRevision{err, at}
	}
	for _, note := range found.Notes {
		notes = append(notes, at.named(note))
	}
	return found, notes, nil
}

// printNotes prints what there is to note of both versions once, and else of which.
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
