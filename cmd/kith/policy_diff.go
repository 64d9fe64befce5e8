package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/kithnet/kith/cmd/kith/manifest"
	"github.com/kithnet/kith/policy/diff"
)

// diffFlags say what is compared, and what both versions share.
type diffFlags struct {
	objectFlags
	live   bool
	flows  string
	shared []byte // standard input, or the cluster's objects
}

// policyDiffCommand is `kith policy diff`.
func (c console) policyDiffCommand(cluster *clusterFlags) *cobra.Command {
	f := diffFlags{objectFlags: objectFlags{cluster: cluster}}
	cmd := &cobra.Command{
		Use:   "diff OLD NEW",
		Short: "Show which connections a change of policies opens and closes",
		Long: "Show every source, destination and port that a change of policies opens or closes, and by which rules. OLD and NEW are files,\n" +
			"folders, or what git has: REV:PATH. No cluster is asked, unless --live says so.\n" +
			fmt.Sprintf("The exit code is 0 if nothing changes, %d if something does, and %d if a manifest is wrong.", exitDifferent, exitUsage),
		Example: c.examples(
			"policy diff main:deploy deploy                               # a branch, with its workloads",
			"policy diff main:policies policies -f workloads/ -o markdown # for a pull request",
			"policy diff old.yaml new.yaml --live --flows flows.json      # for the pods of the cluster, and what they used",
		),
		RunE: func(cmd *cobra.Command, args []string) error { return c.diff(cmd.Context(), &f, args) },
	}
	f.add(cmd, "text", "markdown", "json", "yaml")
	cmd.Flags().Lookup("filename").Usage = "Manifests that both versions share, such as workloads: a `file`, a folder or -; may be given again"
	cmd.Flags().BoolVar(&f.live, "live", false, "Both versions have the pods, namespaces and nodes of the cluster that your kubeconfig names")
	cmd.Flags().StringVar(&f.flows, "flows", "", "Add what each line carried: a `file` that kith flows -o json wrote")
	cmd.Args = cobra.ArbitraryArgs
	return cmd
}

func (c console) diff(ctx context.Context, f *diffFlags, args []string) error {
	if len(args) != 2 {
		return fmt.Errorf("name two versions, OLD and NEW, got %q", args)
	}
	if err := c.readShared(ctx, f); err != nil {
		return err
	}
	var versions [2]manifest.Manifests
	var notes [2][]string
	for i, name := range args {
		var err error
		if versions[i], notes[i], err = f.version(ctx, name); err != nil {
			return err
		}
	}
	c.printNotes(args, notes)
	if len(versions[0].Ends)+len(versions[1].Ends) == 0 {
		return errors.New("there is no pod, and no workload that makes one: name the workloads that both versions share with -f, " +
			"or take the cluster's pods with --live")
	}
	shown := changeReport{result: diff.Between(versions[0].Cluster, versions[1].Cluster)}
	if f.flows != "" {
		records, err := readFlows(f.flows)
		if err != nil {
			return err
		}
		shown.uses = shown.result.Uses(diff.Judge(versions[0].Cluster, versions[1].Cluster, records))
	}
	if err := buffered(c.out, func(w io.Writer) error { return shown.print(w, &f.output) }); err != nil {
		return err
	}
	if len(shown.result.Lines) > 0 {
		return exit{code: exitDifferent}
	}
	return nil
}

// readShared reads once what both versions read: standard input, or the cluster's objects but for its policies.
func (c console) readShared(ctx context.Context, f *diffFlags) error {
	stdin := slices.Contains(f.files, "-")
	switch {
	case f.live && stdin:
		return errors.New("--live and -f - cannot be together: write the manifests to a file")
	case f.live:
		k, err := f.cluster.connect()
		if err != nil {
			return err
		}
		lists, err := k.lists(ctx)
		if err != nil {
			return err
		}
		maps.DeleteFunc(lists, func(path string, _ []byte) bool { return strings.HasSuffix(path, "networkpolicies") })
		f.files = append(f.files, "-")
		f.shared, err = io.ReadAll(joined(lists))
		return err
	case stdin && c.in != nil:
		var err error
		if f.shared, err = io.ReadAll(c.in); err != nil {
			return fmt.Errorf("read standard input: %w", err)
		}
	}
	return nil
}

// version reads what is shared and one of the two versions, and returns what there is to note.
func (f *diffFlags) version(ctx context.Context, name string) (found manifest.Manifests, notes []string, err error) {
	at := revision{name: name, path: name}
	if isRevision(name) {
		if at, err = checkOut(ctx, name); err != nil {
			return found, nil, err
		}
		defer at.remove()
	}
	source := manifest.Source{Paths: append(slices.Clone(f.files), at.path), Stdin: bytes.NewReader(f.shared), Live: f.live}
	source.Namespace = cmp.Or(f.cluster.overrides.Context.Namespace, "default")
	if err = checkNamespace(source.Namespace); err != nil {
		return found, nil, err
	}
	if source.PodCIDRs, err = f.ranges(); err != nil {
		return found, nil, err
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
func (c console) printNotes(names []string, notes [2][]string) {
	for i, some := range notes {
		for _, note := range some {
			switch both := slices.Contains(notes[1-i], note); {
			case both && i == 0:
				fmt.Fprintln(c.err, "note: "+note)
			case !both:
				fmt.Fprintf(c.err, "note: %s: %s\n", names[i], note)
			}
		}
	}
}
