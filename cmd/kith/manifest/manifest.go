// Package manifest reads Kubernetes manifests, as they lie in a repository or as kubectl prints them, into the cluster
// that they describe.
//
// Input: files, folders (with all that is below) or standard input, each with any number of YAML or JSON documents,
// Lists among them. Output: the policy.Cluster, and all ends that a flow between its pods can have. Invariants: nothing
// that is wrong in what decides (policies, names, labels, addresses) is passed over in silence, nor what the definition of
// ClusterNetworkPolicy refuses; every Mistake names file, line and field; the order of files and objects does not change the
// result.
//
// What manifests lack is filled in, and a note says so: namespaces that only pods name, addresses of pods that have none
// yet, and for each workload (Deployment and so on) whose pods are not there a pod, or two of a workload of several.
//
// Out of scope: what the cluster's policies decide (policy, policy/matrix); rendering templates.
package manifest

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cmd/kith/internal/input"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/matrix"
)

// Source is where manifests come from.
type Source struct {
	Paths []string // files and folders; - is Stdin
	Stdin io.Reader
	// StdinName is what messages call Stdin; standard input, if it is empty.
	StdinName string
	// Live says that Stdin is what an API server has listed. What is wrong in an object there is a note and no error, and a
	// policy means what the agents make of it.
	Live bool
	// Listed holds more objects that an API server has listed. It leaves Stdin free for manifests.
	Listed []byte
	// Namespace is that of objects that name none; default, if it is empty.
	Namespace string
	// PodCIDRs are where pods without an address get one from, where no node says better; one of a family.
	PodCIDRs []netip.Prefix
	// Keep has the policies' own manifests kept.
	Keep bool
	// Intercept, if set, is called with every object. Those for which it returns true are not read.
	Intercept func(Object) bool
}

// Manifests are what was read.
type Manifests struct {
	Cluster policy.Cluster
	// Ends are the pods that can send and receive, sorted by name. Hosts are those of their node's network: to policies
	// they are no pods but their node.
	Ends, Hosts []matrix.End
	// Services are those with addresses, sorted by name: an address of theirs is none that policies see.
	Services []Service
	// Sources are the manifests of the policies, where they were to be kept.
	Sources map[policy.Name][]byte
	// Refused is the first thing that agents refuse of each policy that they do not take whole.
	Refused map[policy.Name]string
	// Notes say what was passed over and what was filled in.
	Notes []string
	// Omissions are the Notes about input that may affect connections and was not evaluated.
	Omissions []string
}

// Read reads all manifests of a source. The error joins a *Mistake for everything that is wrong in them.
func Read(s Source) (Manifests, error) {
	files, err := list(s.Paths)
	if err != nil {
		return Manifests{}, err
	}
	if len(files) == 0 {
		return Manifests{}, fmt.Errorf("read manifests: no .yaml, .yml or .json file in %s", strings.Join(s.Paths, ", "))
	}
	r, err := load(s, files, streams{})
	if err != nil {
		return Manifests{}, err
	}
	out := r.finish(s.PodCIDRs, &reader{})
	return out, errors.Join(r.mistakes...)
}

// ReadVersions reads two versions of a cluster: the shared source with one more path each. A version may be an empty
// directory. Pipes are read only once, and a pod without status.podIP has the same address in both versions.
func ReadVersions(shared Source, paths [2]string) (out [2]Manifests, err error) {
	var readers [2]*reader
	once := streams{}
	for v, path := range paths {
		files, err := list(append(slices.Clone(shared.Paths), path))
		if err != nil {
			return out, err
		}
		if readers[v], err = load(shared, files, once); err != nil {
			return out, err
		}
	}
	for v, r := range readers {
		if out[v] = r.finish(shared.PodCIDRs, readers[1-v]); len(r.mistakes) > 0 {
			return out, errors.Join(r.mistakes...)
		}
	}
	return out, nil
}

func load(s Source, files []file, once streams) (*reader, error) {
	r := newReader(cmp.Or(s.Namespace, "default"))
	r.keep, r.sources = s.Keep, map[policy.Name][]byte{}
	r.intercept = s.Intercept
	r.listed(s.Listed)
	for _, f := range files {
		data, err := once.read(f.name, s)
		switch {
		case err != nil:
			return nil, fmt.Errorf("read manifests: %w", err)
		case f.name == "-" && s.Live:
			r.listed(data)
		case f.name == "-":
			r.file(file{name: s.stdinName()}, data)
		default:
			r.file(f, data)
		}
	}
	return r, nil
}

func (s Source) stdinName() string { return cmp.Or(s.StdinName, "standard input") }

// streams keeps the contents of standard input and of pipes, which cannot be read twice.
type streams map[string][]byte

func (known streams) read(name string, s Source) (data []byte, err error) {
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

// file is one to read. In one that was found in a folder there may be what is no manifest.
type file struct {
	name  string
	found bool
	live  bool
}

// list is all files to read: each once, and those of a folder by name.
func list(paths []string) ([]file, error) {
	var files []file
	var refused []error
	add := func(f file) {
		if isKustomization(f.name) {
			refused = append(refused, kustomizationMistake(f.name))
			return
		}
		f.name = filepath.Clean(f.name)
		if i := slices.IndexFunc(files, func(known file) bool { return known.name == f.name }); i >= 0 {
			files[i].found = files[i].found && f.found
			return
		}
		files = append(files, f)
	}
	for _, path := range paths {
		if path == "-" {
			add(file{name: path})
			continue
		}
		if info, err := os.Stat(path); err == nil && info.IsDir() {
			path += string(filepath.Separator) // follows a link
		}
		err := filepath.WalkDir(path, func(name string, entry fs.DirEntry, err error) error {
			switch {
			case err != nil:
				return err
			case name == path && !entry.IsDir():
				add(file{name: name})
			case entry.IsDir() && name != path && strings.HasPrefix(entry.Name(), "."):
				return filepath.SkipDir
			case entry.IsDir() && isChart(name):
				refused = append(refused, chartMistake(filepath.Clean(name)))
				return filepath.SkipDir
			case !entry.IsDir() && (isManifest(entry.Name()) || isKustomization(entry.Name())):
				add(file{name: name, found: true})
			}
			return nil
		})
		if err != nil {
			return nil, fmt.Errorf("read manifests: %w", err)
		}
	}
	if len(refused) > 0 {
		return nil, errors.Join(refused...)
	}
	return files, nil
}

func isManifest(name string) bool {
	return !strings.HasPrefix(name, ".") && slices.Contains([]string{".yaml", ".yml", ".json"}, filepath.Ext(name))
}

// file reads a file. A broken one that was found in a directory is skipped, unless it may contain objects that affect policy.
func (r *reader) file(f file, data []byte) {
	if !f.found && len(bytes.TrimSpace(data)) == 0 {
		r.emptyFiles = append(r.emptyFiles, f.name)
	}
	mistakes, objects := len(r.mistakes), len(r.seen)
	r.documents(f, data)
	if f.found && len(r.mistakes) > mistakes && len(r.seen) == objects && !mayAffectPolicy(data) {
		r.mistakes = r.mistakes[:mistakes]
		r.unreadFiles = append(r.unreadFiles, f.name)
	}
}

// documents reads all documents of a file and gathers their mistakes.
func (r *reader) documents(f file, data []byte) {
	for p := range parse(data) {
		if p.tooLarge != nil {
			r.failLine(place{file: f.name, before: p.line}, 1, "", p.tooLarge.Error()+"; split it with ---")
		}
		for _, node := range p.documents {
			at := place{file: f.name, found: f.found && p.preset == (metav1.TypeMeta{}), live: f.live, node: node, before: p.line}
			if bytes.Contains(p.text, []byte("<<")) {
				r.merge(at)
			}
			r.document(at, p.preset)
		}
		if p.err != nil {
			m := syntaxMistake(f.name, p.err)
			if m.Line += p.line; bytes.Contains(p.text, []byte("{{")) {
				m.Problem = templateProblem
			}
			r.mistakes = append(r.mistakes, m)
		}
	}
}
