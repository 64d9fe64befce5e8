// Package repository runs lint on a directory that is not the plain manifests of one cluster.
//
// Input: directories with kustomizations, charts and plain manifests. Output: one report.
//
// The package finds the parts (scan.go), renders them (kustomize.go, chart.go), and joins those that can be in one
// cluster (groups.go). Whatever it leaves out becomes a gap (gaps.go), including what no kustomization lists
// (unlisted.go).
//
// A chart that tests .Capabilities for anything but a stable built-in kind becomes a gap, and so do the parts that
// maxFullGroups keeps out of a group.
//
// Invariants:
//   - Nothing is fetched, no plugin runs, and the directories are not modified. A renderer sees only a temporary copy
//     that lacks the means for all three.
//   - A denial is only a possible one if a policy in a gap, or in a part that may belong to the cluster, could lift it.
//   - Every location is in a source file, and no message quotes a renderer.
//
// Out of scope: the values, patches and variables that Flux and Argo CD apply (examples/render-gitops).
package repository

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/internal/render"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/lint"
)

// renderTimeout limits one run of a renderer.
const renderTimeout = 2 * time.Minute

// Result is the outcome of Lint.
type Result struct {
	Report lint.Report
	// Err is set if the report must not count as a success: the API server would reject a policy, or there are policies
	// and none of them was checked.
	Err error
}

// repository holds the state of one call of Lint. All paths in it are cleaned, and start as the user's arguments do.
type repository struct {
	source  manifest.Source // without paths
	tempDir string
	runner  render.Runner

	kustomizations map[string]*kustomization // by absolute directory
	destinations   map[string][]destination  // by pattern
	wildcards      []string                  // the patterns that can match several directories
	chartReleases  map[string]render.Release // of the local charts that a kustomization installs, by absolute directory
	isArgument     map[string]bool           // the paths that the user named, by absolute path
	isCommentedOut map[string]bool           // the entries in the comments of kustomizations, by absolute path

	parts           []*part
	gaps            []gap
	summary         lint.Repository
	unlisted        []*part          // what no kustomization lists, and nothing else applies
	isPlain         map[string]bool  // the files that are applied without a renderer
	invalidPolicies map[string]error // by source, so that the overlays of one base share an entry
	// isUsedElsewhere has the files and directories, by absolute path, that an environment which was not rendered may
	// use.
	isUsedElsewhere map[string]bool
}

// CanSplit reports whether Lint applies to a source: it has a directory, and its other paths are valid regular files.
func CanSplit(s manifest.Source) bool {
	var files []string
	for _, path := range s.Paths {
		info, err := os.Stat(path)
		switch {
		case err == nil && info.Mode().IsRegular():
			files = append(files, path)
		case err != nil || !info.IsDir():
			return false
		}
	}
	hasDirectory := len(files) < len(s.Paths)
	if !hasDirectory || len(files) == 0 {
		return hasDirectory
	}
	s.Paths = files
	_, err := manifest.Read(s)
	return err == nil
}

// Lint checks the paths of a source. It fails if nothing could be checked.
func Lint(ctx context.Context, s manifest.Source) (Result, error) {
	tempDir, err := os.MkdirTemp("", "kith-lint-")
	if err != nil {
		return Result{}, err
	}
	defer func() { _ = os.RemoveAll(tempDir) }()
	r := &repository{
		source: s, tempDir: tempDir, kustomizations: map[string]*kustomization{}, invalidPolicies: map[string]error{},
		chartReleases: map[string]render.Release{}, isPlain: map[string]bool{}, isUsedElsewhere: map[string]bool{},
		isCommentedOut: map[string]bool{},
		runner:         render.Runner{Timeout: renderTimeout, Env: isolatedEnvironment(tempDir)},
	}
	r.source.Paths, r.source.Stdin = nil, nil
	found, err := r.scan(s.Paths)
	if err != nil {
		return Result{}, fmt.Errorf("read manifests: %w", err)
	}
	used := r.addKustomizations(ctx, found.kustomizations)
	plain := slices.DeleteFunc(found.files, func(name string) bool { return used[absolute(name)] })
	r.addPlainFiles(plain)
	r.addCharts(ctx, found.charts)
	for _, name := range plain {
		used[absolute(name)] = true
	}
	r.addSkippedFiles(found.skippedPaths, used)
	return r.check(ctx)
}

// isolatedEnvironment returns an environment in which a renderer finds no cluster, plugin, alias or git transport.
func isolatedEnvironment(tempDir string) []string {
	env := slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "HELM_") || strings.HasPrefix(v, "KUBE") || strings.HasPrefix(v, "KUSTOMIZE_")
	})
	// Google Cloud's kubectl asks the server for its version before every command. Without a kubeconfig, that server is
	// localhost:8080, unless KUBERNETES_MASTER has an invalid address.
	env = append(env, "KUBECONFIG="+os.DevNull, "KUBERNETES_MASTER=://", "KUBERC=off", "GIT_ALLOW_PROTOCOL=none")
	for _, name := range []string{"HELM_PLUGINS", "HELM_CACHE_HOME", "HELM_CONFIG_HOME", "HELM_DATA_HOME", "KUSTOMIZE_PLUGIN_HOME"} {
		env = append(env, name+"="+filepath.Join(tempDir, "home"))
	}
	return env
}

// check runs lint on each group of parts.
func (r *repository) check(ctx context.Context) (Result, error) {
	slices.SortStableFunc(r.parts, func(a, b *part) int { return strings.Compare(a.path, b.path) })
	merger := lint.Merger{IsUsedElsewhere: func(path string) bool { return r.isUsedElsewhere[absolute(path)] }}
	groups := groupParts(r.parts)
	for _, g := range groups {
		if ctx.Err() != nil {
			break
		}
		a, err := r.alternative(g)
		if err != nil {
			return Result{}, err
		}
		if len(g.omittedParts) > 0 {
			a.Input.UnreadInputs = append(a.Input.UnreadInputs, "parts that may belong to "+g.name+", but were not checked with it: "+phrase.ListWithOthers(pathsOf(g.omittedParts), maxPaths))
		}
		merger.Add(a)
		others := filter(g.members, func(p *part) bool { return p.path != g.name })
		r.summary.Groups = append(r.summary.Groups, append([]string{g.name}, slices.Compact(pathsOf(others))...))
		if len(groups) > 1 {
			r.summary.Alternatives = append(r.summary.Alternatives, g.name)
		}
	}
	if ctx.Err() != nil {
		return Result{}, context.Cause(ctx)
	}
	gaps := slices.Clone(r.gaps)
	for _, p := range r.parts {
		gaps = append(gaps, p.gaps...)
		if d := r.destinationOf(p.path); d.overrides {
			r.summary.Assumptions = append(r.summary.Assumptions, "Flux moves "+p.path+" to namespace "+d.Namespace)
		}
	}
	report, notRead := merger.Report(), describeGaps(gaps)
	report.SkippedChecks, report.Repository = slices.Concat(notRead, describeIsolation(gaps), report.SkippedChecks), &r.summary
	r.warnOfUnlistedPolicies(&report)
	slices.Sort(r.summary.RenderedPaths)
	slices.Sort(r.summary.Alternatives)
	slices.SortFunc(r.summary.Groups, slices.Compare)
	var failures []error
	for _, source := range slices.Sorted(maps.Keys(r.invalidPolicies)) {
		failures = append(failures, r.invalidPolicies[source])
	}
	if report.Policies+report.Workloads == 0 {
		lines := append([]string{"found no policy, workload or pod that could be checked"}, notRead...)
		return Result{}, errors.Join(append(failures, errors.New(strings.Join(lines, "\n  ")))...)
	}
	r.summary.HasInvalidPolicies = errors.Join(failures...) != nil
	r.summary.HasUnreadPolicies = slices.ContainsFunc(gaps, func(g gap) bool { return g.hasPolicies || g.isUnreadable && report.Policies == 0 })
	if report.Policies == 0 && r.summary.HasUnreadPolicies {
		failures = append(failures, errors.New("none of the policies could be checked"))
	}
	return Result{Report: report, Err: errors.Join(failures...)}, nil
}

func pathsOf(parts []*part) (paths []string) {
	for _, p := range parts {
		paths = append(paths, p.path)
	}
	return paths
}

// alternative returns the input of lint for a group.
func (r *repository) alternative(g group) (a lint.Alternative, err error) {
	a.Name = g.name
	objects, files := g.objects(), map[string]bool{}
	for _, o := range objects {
		files[o.File] = true
	}
	a.Files = slices.Collect(maps.Keys(files))
	if a.Input, err = r.read(objects); err != nil {
		return a, err
	}
	a.Input.PolicyDirectories = r.policyDirectories(g.members)
	gaps := slices.Clone(r.gaps)
	for _, p := range g.members {
		gaps = append(gaps, p.gaps...)
	}
	for _, missing := range gaps {
		missing.addTo(&a.Input)
	}
	certainGaps := len(gaps)
	for _, p := range g.uncertain {
		for _, missing := range p.gaps {
			if len(missing.policiesIn) > 0 {
				gaps = append(gaps, gap{policiesIn: missing.policiesIn})
			}
		}
	}
	uncertain := g.uncertainObjects()
	if len(uncertain) == 0 && len(gaps) == certainGaps {
		return a, nil
	}
	wider, err := r.read(append(objects, uncertain...))
	if err != nil {
		return a, err
	}
	for _, missing := range gaps {
		missing.addTo(&wider)
	}
	a.WiderInput = &wider
	return a, nil
}

// policyDirectories returns, for each NetworkPolicy, the directory whose files are installed only together with it. For
// a policy from a base, that is the overlay, because another overlay may patch or delete the policy.
func (r *repository) policyDirectories(parts []*part) map[policy.Name]string {
	all := map[policy.Name]string{}
	for _, p := range parts {
		dir := p.path
		if isFile(filepath.Join(dir, "Chart.yaml")) {
			dir = filepath.Join(dir, "templates")
		} else if isFile(dir) {
			dir = filepath.Dir(dir)
		}
		for _, o := range p.objects {
			if name := (policy.Name{Namespace: o.key.namespace, Name: o.key.name}); o.Kind == "NetworkPolicy" {
				if all[name] = dir; r.isPlain[o.File] && render.KustomizationIn(dir) != "" {
					all[name] = "" // the kustomization would install a new policy without this one
				}
			}
		}
	}
	return all
}

// read returns the input of lint for a list of objects, which must not be empty.
func (r *repository) read(objects []object) (lint.Input, error) {
	s := r.source
	for _, o := range objects {
		s.Objects = append(s.Objects, o.Object)
	}
	found, err := manifest.Read(s)
	return found.Lint, err
}

// absolute returns the name by which two paths of one file compare equal.
func absolute(path string) string {
	path, _ = filepath.Abs(path) // without a working directory, no relative path can be read either
	if target, err := filepath.EvalSymlinks(path); err == nil {
		return target
	}
	return path
}
