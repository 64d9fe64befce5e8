// Package manifest reads Kubernetes manifests, from a repository or from the output of kubectl, into a model of the
// cluster that they describe.
//
// Input: files, directories (recursively) or standard input, each with any number of YAML or JSON documents, including
// Lists. Output: the policy.Cluster, and the endpoints that flows between its pods can have.
//
// Invariants:
//   - No error in anything that affects verdicts (policies, names, labels, addresses) is silently ignored, and neither
//     is a violation of the ClusterNetworkPolicy CRD's schema.
//   - Every object of Kith's API group is returned, reported as an error, or listed in Manifests.Omissions.
//   - Every document that differs between two versions is evaluated, has a type that cannot affect connections, or is
//     listed in Manifests.UnevaluatedChanges.
//   - Every [ValidationError] names its file, line and field.
//   - The order of files and objects does not affect the result.
//
// What the manifests lack is filled in, with a note: namespaces that only pods refer to, IPs for pods that have none
// yet, and a representative pod for each workload (such as a Deployment) whose pods are not in the input. A replicated
// workload gets two. Without the EndpointSlice default/kubernetes, the API server gets placeholder endpoints.
//
// Out of scope: evaluating the policies (policy, policy/matrix), and rendering templates.
package manifest

import (
	"cmp"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/internal/input"
	"github.com/kithnet/kith/internal/names"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/egress"
	"github.com/kithnet/kith/policy/frontend"
	"github.com/kithnet/kith/policy/lint"
	"github.com/kithnet/kith/policy/matrix"
	"github.com/kithnet/kith/policy/software"
)

// Source specifies the manifests to read, and how to read them.
type Source struct {
	Paths []string // files and directories; "-" means Stdin
	Stdin io.Reader
	// StdinName is the name of Stdin in messages. It defaults to "standard input".
	StdinName string
	// Live indicates that Stdin has object lists from an API server. An invalid object then causes a note instead of an
	// error, and an invalid policy is interpreted in the same way as the agents interpret it.
	Live bool
	// LiveLists holds object lists from an API server, to be read in addition to Paths. Unlike Live, it leaves Stdin
	// available for manifests.
	LiveLists []byte
	// Objects are read in addition to Paths. They come from an earlier call of Intercept.
	Objects []Object
	// Namespace is the namespace of objects that specify none. It defaults to "default".
	Namespace string
	// PodCIDRs supply placeholder IPs for pods that have no IP and whose node has no known pod CIDR. There is one per
	// IP family.
	PodCIDRs []netip.Prefix
	// KeepSources makes Read return each policy's manifest in Manifests.Sources.
	KeepSources bool
	// NodeFirewalls makes Read return the NodeFirewalls. Otherwise they are validated, and listed as omissions.
	NodeFirewalls bool
	// Lint makes Read return Manifests.Lint.
	Lint bool
	// LintFileName, if set, returns the name under which findings show a file.
	LintFileName func(path string) string
	// MaxElements, if not 0, is the agents' policy.maxElements. Their ConfigMap among the manifests takes precedence.
	MaxElements int
	// Intercept, if set, is called with every object. If it returns true, the caller has handled the object, and Read
	// skips it.
	Intercept func(Object) bool
}

// Manifests is the result of reading a Source.
type Manifests struct {
	Cluster policy.Cluster
	// Endpoints are the traffic endpoints for the pods on the pod network, sorted by name. HostNetworkEndpoints are the
	// endpoints for the hostNetwork pods, which policies treat as their node.
	Endpoints, HostNetworkEndpoints []matrix.Endpoint
	// Services are the Services that have IPs, sorted by name. Policies never match a Service IP, because they are
	// evaluated after DNAT.
	Services []Service
	// Frontends are the ports of the Services that have a selector.
	Frontends []frontend.Port
	// Catalog holds the objects that names on the command line can refer to.
	Catalog names.Catalog
	// Sources holds the manifest of each policy, if Source.KeepSources is set.
	Sources map[policy.Name][]byte
	// NodeFirewalls is sorted by name, and set only with Source.NodeFirewalls.
	NodeFirewalls []NodeFirewall
	// EgressGateways is set only by ReadVersions. Read lists them as omissions.
	EgressGateways []egress.EgressGateway
	// UnevaluatedChanges names the documents and files that differ from the other version, and whose effect the other
	// fields do not show. ReadVersions sets it. The first version lists only what the second does not.
	UnevaluatedChanges []string
	// UnknownChanges names the fields in which a placeholder was added, removed or replaced, so that the effect is
	// unknown. ReadVersions sets it in the second version.
	UnknownChanges []string
	// LacksObjects means that the version leaves out an invalid object or something that may hold a policy, and the
	// other version does not repeat it. ReadVersions sets it.
	LacksObjects bool
	// InvalidPolicies maps each policy that the agents would not enforce as written to its first error.
	InvalidPolicies map[policy.Name]string
	// MaxElements is the limit on a policy's size that was applied.
	MaxElements int
	// Lint is the input of `kith policy lint`, if Source.Lint is set.
	Lint lint.Input
	// Suggest is the further input of `kith policy suggest`.
	Suggest SuggestInput
	// Notes describe what was skipped and what was filled in.
	Notes []string
	// Omissions is the subset of Notes that describes input that may affect connections but was not evaluated.
	Omissions []string
	// OmittedKinds names, in sorted order, the kinds of Kith's API group that have an object in Omissions. An unknown
	// kind or version appears as "APIVERSION KIND".
	OmittedKinds []string
}

// HasDNSCache reports whether one of the pods is NodeLocal DNSCache.
func (m Manifests) HasDNSCache() bool {
	return slices.ContainsFunc(m.HostNetworkEndpoints, func(e matrix.Endpoint) bool { return software.IsDNSCache(e.Labels) })
}

// Read reads all manifests of a source. If they are invalid, the error joins a *ValidationError for each problem.
func Read(s Source) (Manifests, error) {
	files, err := listFiles(s.Paths)
	if err != nil {
		return Manifests{}, err
	}
	if len(s.Objects) == 0 && !slices.ContainsFunc(files, func(f inputFile) bool { return !f.skipped }) {
		return Manifests{}, fmt.Errorf("read manifests: no .yaml, .yml or .json file in %s", strings.Join(s.Paths, ", "))
	}
	r := newReader(s)
	if err := r.loadFiles(s, files, pipeCache{}); err != nil {
		return Manifests{}, err
	}
	out := r.finish(s.PodCIDRs, &objectSet{})
	return out, errors.Join(r.decoder.validationErrors...)
}

// ReadVersions reads two versions of a cluster, for comparison. Each version consists of the shared source plus one of
// paths, which may be an empty directory. Pipes are read only once, and a pod without status.podIP gets the same
// placeholder IP in both versions. A workload that has no replicas in either version counts as one pod.
//
// A ValidationError in only the first version is one of its Omissions, so that a change that repairs it can be
// compared. An object that the API server would reject is then absent, and an unknown field is dropped. A
// ValidationError that a placeholder causes remains an error.
func ReadVersions(shared Source, paths [2]string) (out [2]Manifests, err error) {
	var readers [2]*reader
	pipes, seed := pipeCache{}, maphash.MakeSeed()
	defer func() { adviseRenderingBothVersions(err) }()
	for v, path := range paths {
		files, err := listFiles(append(slices.Clone(shared.Paths), path))
		if err != nil {
			return out, err
		}
		r := newReader(shared)
		r.unevaluated = &unevaluatedInput{seed: seed, root: path, isOld: v == 0, scalars: map[string]bool{}}
		r.unevaluated.verdictFields = verdictFields{byName: map[string]verdictField{}, objects: map[string]bool{}, selectorWords: map[string]bool{}}
		r.decoder.readsOldVersion = v == 0
		if err := r.loadFiles(shared, files, pipes); err != nil {
			return out, err
		}
		r.unevaluated.addUnreadFiles(files)
		readers[v] = r
	}
	readers[0].objects.keepLastDefinitions()
	scaleUpIdleWorkloads(readers[0].objects, readers[1].objects)
	mergeNotes(readers[0].notes, readers[1].notes, paths)
	for v, r := range readers {
		out[v] = r.finish(shared.PodCIDRs, readers[1-v].objects)
	}
	repaired, err := readers[0].decoder.describeOldErrors()
	if err != nil {
		return out, err
	}
	if err := errors.Join(readers[1].decoder.validationErrors...); err != nil {
		return out, err
	}
	out[0].Notes, out[0].Omissions = append(out[0].Notes, repaired...), append(out[0].Omissions, repaired...)
	for v := range out {
		out[v].Notes = append(assumptionsNote(readers[0].notes.assumed, readers[1].notes.assumed), out[v].Notes...)
	}
	out[0].UnevaluatedChanges, out[1].UnevaluatedChanges = unevaluatedChanges(readers[0].unevaluated, readers[1].unevaluated)
	for v, r := range readers {
		out[v].LacksObjects = !r.decoder.isUsable(0) || r.unevaluated.mayHaveChangedPolicy(readers[1-v].unevaluated)
	}
	unknown, unevaluated := placeholderChanges(readers[0].unevaluated.verdictFields, readers[1].unevaluated.verdictFields)
	out[1].UnknownChanges, out[1].UnevaluatedChanges = unknown, append(out[1].UnevaluatedChanges, unevaluated...)
	return out, nil
}

func (r *reader) loadFiles(s Source, files []inputFile, pipes pipeCache) error {
	r.readLiveObjects(s.LiveLists)
	for _, o := range s.Objects {
		r.readObject(sourceObject{file: o.File, node: o.Node, lineOffset: o.LineOffset}, o.TypeMeta)
	}
	for _, f := range files {
		if f.skipped {
			r.notes.skippedPaths = append(r.notes.skippedPaths, f.name)
			r.collectSkippedPath(f.name)
			continue
		}
		data, err := pipes.read(f.name, s)
		switch {
		case err != nil:
			return fmt.Errorf("read manifests: %w", err)
		case f.name == "-" && s.Live:
			r.readLiveObjects(data)
		case f.name == "-":
			r.readFile(inputFile{name: s.stdinName()}, data)
		default:
			r.readFile(f, data)
		}
	}
	return nil
}

func (s Source) stdinName() string { return cmp.Or(s.StdinName, "standard input") }

// pipeCache holds the contents of standard input and of pipes, which cannot be read twice.
type pipeCache map[string][]byte

func (known pipeCache) read(name string, s Source) (data []byte, err error) {
	if data, ok := known[name]; ok {
		return data, nil
	}
	switch {
	case name == "-" && s.Stdin == nil:
	case name == "-" && s.Live:
		data, err = io.ReadAll(s.Stdin)
	case name == "-":
		data, err = input.Read(s.stdinName(), s.Stdin, input.MaxManifests)
	default:
		data, err = input.ReadFile(name, input.MaxManifests)
	}
	if info, failed := os.Stat(name); name == "-" || failed != nil || !info.Mode().IsRegular() {
		known[name] = data
	}
	return data, err
}
