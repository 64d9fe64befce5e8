package repository

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	yamlv3 "go.yaml.in/yaml/v3"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/cli/internal/input"
	"github.com/kithnet/kith/internal/render"
)

// Kustomize treats almost any path as a possible URL, and has no flag that forbids downloads. It therefore never sees
// the repository. Each kustomization is rewritten into a temporary directory, with only the fields of
// kustomizationFile, and with a generated name in place of every path.

// kustomizationFile has the fields that are passed to kustomize. A json.RawMessage cannot name a file or a program.
type kustomizationFile struct {
	Kind              string          `json:"kind,omitempty"`
	Namespace         string          `json:"namespace,omitempty"`
	NamePrefix        string          `json:"namePrefix,omitempty"`
	NameSuffix        string          `json:"nameSuffix,omitempty"`
	CommonLabels      json.RawMessage `json:"commonLabels,omitempty"`
	Labels            json.RawMessage `json:"labels,omitempty"`
	CommonAnnotations json.RawMessage `json:"commonAnnotations,omitempty"`
	Images            json.RawMessage `json:"images,omitempty"`
	Replicas          json.RawMessage `json:"replicas,omitempty"`
	Vars              json.RawMessage `json:"vars,omitempty"`
	GeneratorOptions  json.RawMessage `json:"generatorOptions,omitempty"`
	BuildMetadata     []string        `json:"buildMetadata,omitempty"`

	Resources             []string      `json:"resources,omitempty"`
	Components            []string      `json:"components,omitempty"`
	Configurations        []string      `json:"configurations,omitempty"`
	Transformers          []string      `json:"transformers,omitempty"`
	PatchesStrategicMerge []string      `json:"patchesStrategicMerge,omitempty"`
	Patches               []patch       `json:"patches,omitempty"`
	PatchesJSON6902       []patch       `json:"patchesJson6902,omitempty"`
	Replacements          []replacement `json:"replacements,omitempty"`
	ConfigMapGenerator    []generator   `json:"configMapGenerator,omitempty"`
	SecretGenerator       []generator   `json:"secretGenerator,omitempty"`

	OpenAPI map[string]string `json:"openapi,omitempty"`
}

// originalFile adds the fields that are read, and not passed on.
type originalFile struct {
	kustomizationFile
	Bases      []string     `json:"bases"`
	Generators []string     `json:"generators"`
	HelmCharts []chartEntry `json:"helmCharts"`
	// HelmGlobals has the directory of the local charts.
	HelmGlobals map[string]string `json:"helmGlobals"`
}

// knownFile adds the fields that do not affect lint, and those that originalFile reads only in part.
type knownFile struct {
	originalFile
	APIVersion, Metadata, Crds, SortOptions, Validators any

	HelmCharts      any `json:"helmCharts"`
	SecretGenerator any `json:"secretGenerator"`
}

type chartEntry struct {
	Name         string          `json:"name"`
	ReleaseName  string          `json:"releaseName"`
	Namespace    string          `json:"namespace"`
	ValuesFile   string          `json:"valuesFile"`
	ValuesInline json.RawMessage `json:"valuesInline"`
}

type patch struct {
	Path    string          `json:"path,omitempty"`
	Patch   string          `json:"patch,omitempty"`
	Target  any             `json:"target,omitempty"`
	Options json.RawMessage `json:"options,omitempty"`
}

type replacement struct {
	Path        string          `json:"path,omitempty"`
	Source      json.RawMessage `json:"source,omitempty"`
	SourceValue json.RawMessage `json:"sourceValue,omitempty"`
	Targets     json.RawMessage `json:"targets,omitempty"`
}

type generator struct {
	Name      string          `json:"name,omitempty"`
	Namespace string          `json:"namespace,omitempty"`
	Behavior  string          `json:"behavior,omitempty"`
	Options   json.RawMessage `json:"options,omitempty"`
	Literals  []string        `json:"literals,omitempty"`
	Files     []string        `json:"files,omitempty"`
	Envs      []string        `json:"envs,omitempty"`
	Env       string          `json:"env,omitempty"`
}

// kustomization is a kustomization of the repository, and its copy.
type kustomization struct {
	dir, file   string
	copyDir     string
	fields      kustomizationFile // of the copy
	namespace   string
	isComponent bool
	isIncluded  bool  // by another kustomization
	err         error // why there is no copy

	includes  []*kustomization
	files     []string          // the files that it names, and its own
	manifests []string          // the files among its resources
	sources   map[string]string // the original of each file in copyDir
	// omissions describes what the copy lacks. A namespace of inheritedNamespace is that of the rendered objects.
	omissions []gap
	// lacksObjects is set if the copy, or one that it includes, lacks objects that a patch may refer to.
	lacksObjects bool
	// patchesPolicies is set if such a kustomization has a patch for a policy, so that the missing objects have
	// policies.
	patchesPolicies bool
}

const inheritedNamespace = "*"

// copyKustomization copies the kustomization in a directory, and those that it includes.
func (r *repository) copyKustomization(dir string) *kustomization {
	if k := r.kustomizations[absolute(dir)]; k != nil {
		return k
	}
	file := filepath.Join(dir, render.KustomizationIn(dir))
	k := &kustomization{
		dir: dir, file: file, files: []string{file}, sources: map[string]string{"kustomization.yaml": file},
		copyDir: filepath.Join(r.tempDir, fmt.Sprint("k", len(r.kustomizations))),
	}
	r.kustomizations[absolute(dir)] = k
	var original originalFile
	data, err := input.ReadFile(file, input.MaxDocument)
	if k.err = cmp.Or(err, yaml.Unmarshal(data, &original), os.Mkdir(k.copyDir, 0o700)); k.err != nil {
		return k
	}
	if yaml.Unmarshal(data, &knownFile{}, yaml.DisallowUnknownFields) != nil {
		k.omitAnything("unknown fields of kustomizations")
	}
	k.addMentionedFiles(data)
	for _, entry := range commentedEntry.FindAllSubmatch(data, -1) {
		r.isCommentedOut[absolute(k.resolve(string(entry[1])))] = true
	}
	f := original.kustomizationFile
	k.namespace, k.isComponent = f.Namespace, f.Kind == "Component"
	f.BuildMetadata = []string{"originAnnotations"}
	f.Resources = r.copyResources(k, slices.Concat(f.Resources, original.Bases))
	f.Components = r.copyResources(k, f.Components)
	k.omitGenerators(original)
	for _, chart := range original.HelmCharts {
		dir := filepath.Join(k.resolve(cmp.Or(original.HelmGlobals["chartHome"], "charts")), chart.Name)
		if namespace := cmp.Or(k.namespace, chart.Namespace); namespaceName.MatchString(namespace) {
			r.chartReleases[absolute(dir)] = render.Release{Name: chart.ReleaseName, Namespace: namespace}
		}
	}
	f.Configurations, f.Transformers = k.copyFiles(f.Configurations), k.copyTransformers(f.Transformers)
	f.OpenAPI = k.copySchema(f.OpenAPI["path"])
	f.ConfigMapGenerator = k.copyGenerators(f.ConfigMapGenerator)
	for i, g := range f.SecretGenerator {
		f.SecretGenerator[i] = generator{Name: g.Name, Namespace: g.Namespace, Behavior: g.Behavior, Options: g.Options, Literals: g.Literals}
	}
	k.copyPatches(&f)
	if k.lacksObjects {
		k.tolerateMissingObjects(&f)
	}
	k.fields = f
	k.save()
	return k
}

func (k *kustomization) save() {
	data, err := json.Marshal(k.fields)
	k.err = cmp.Or(k.err, err, os.WriteFile(filepath.Join(k.copyDir, "kustomization.yaml"), data, 0o600))
}

// copySchema returns the copy's openapi field. Kustomize resolves a schema's $ref only within that schema.
func (k *kustomization) copySchema(path string) map[string]string {
	if path == "" {
		return nil
	}
	if copies := k.copyFiles([]string{path}); len(copies) > 0 {
		return map[string]string{"path": copies[0]}
	}
	return nil
}

func (r *repository) copyResources(k *kustomization, paths []string) (copies []string) {
	for _, path := range paths {
		if dir := k.resolve(path); render.KustomizationIn(dir) != "" {
			included := r.copyKustomization(dir)
			included.isIncluded = true
			k.includes, copies = append(k.includes, included), append(copies, "../"+filepath.Base(included.copyDir))
			k.lacksObjects = k.lacksObjects || included.lacksObjects
		} else if name := k.copyFile(path); name != "" {
			copies, k.manifests = append(copies, name), append(k.manifests, k.resolve(path))
		} else {
			k.omitFile(path)
			k.lacksObjects = true
		}
	}
	return copies
}

// resolve returns the file that a path in the kustomization names.
func (k *kustomization) resolve(path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(k.dir, path)
}

// copyFile copies a local file, and returns the name of the copy, or "" if there is no such file.
func (k *kustomization) copyFile(path string) string {
	data, found := k.readFile(path)
	if !found {
		return ""
	}
	return k.write(data, k.resolve(path))
}

// encryptedKind matches a manifest that SOPS has encrypted as a whole.
var encryptedKind = regexp.MustCompile(`(?m)^kind: ENC\[`)

// readFile treats an encrypted file as missing, so that the rest of the kustomization can be rendered.
func (k *kustomization) readFile(path string) (data []byte, found bool) {
	if path = k.resolve(path); !isFile(path) {
		return nil, false
	}
	data, err := input.ReadFile(path, input.MaxManifests)
	k.files = append(k.files, path)
	isEncrypted := input.IsCiphertext(data) || encryptedKind.Match(data)
	return data, err == nil && !isEncrypted
}

func (k *kustomization) write(data []byte, source string) string {
	name := fmt.Sprint("f", len(k.sources), ".yaml")
	k.sources[name] = source
	k.err = cmp.Or(k.err, os.WriteFile(filepath.Join(k.copyDir, name), data, 0o600))
	return name
}

// copyFiles copies the files that exist, and records the others as omitted.
func (k *kustomization) copyFiles(paths []string) (copies []string) {
	for _, path := range paths {
		if name := k.copyFile(path); name != "" {
			copies = append(copies, name)
		} else {
			k.omitFile(path)
		}
	}
	return copies
}

// omitFile records a remote or missing file. It does not keep the path, because a URL may contain a password.
func (k *kustomization) omitFile(path string) {
	const reason = "encrypted, remote or missing files of kustomizations"
	if namesSecret(path) {
		k.omissions = append(k.omissions, gap{reason: reason, path: k.dir})
		return
	}
	k.omitAnything(reason)
}

func (k *kustomization) omitAnything(reason string) {
	namespaces := []string{inheritedNamespace}
	k.omissions = append(k.omissions, gap{reason: reason, path: k.dir, podsIn: namespaces, policiesIn: namespaces})
}

// namesSecret guesses whether a missing file has only Secrets, which repositories often leave out.
func namesSecret(path string) bool {
	return !strings.Contains(path, "://") && strings.Contains(strings.ToLower(filepath.Base(path)), "secret")
}

// omitGenerators records the charts and plugins, which are never run.
func (k *kustomization) omitGenerators(original originalFile) {
	for _, chart := range original.HelmCharts {
		k.omitChart(chart)
	}
	for _, path := range original.Generators {
		var config struct {
			chartEntry
			Kind  string   `json:"kind"`
			Files []string `json:"files"`
		}
		k.lacksObjects = true
		_ = yaml.Unmarshal(k.inlineOrFile(path), &config) // without a kind, it may generate anything
		switch {
		case config.Kind == "HelmChartInflationGenerator":
			k.omitChart(config.chartEntry)
		case slices.Contains(secretGenerators(), strings.ToLower(config.Kind)):
			k.omitEncrypted(config.Files)
		default:
			k.omitAnything("plugins of kustomizations")
		}
	}
}

// secretGenerators returns the kinds, in lower case, of the generators that create Secrets or decrypt their files.
func secretGenerators() []string { return []string{"ksops", "secretgenerator", "sopssecretgenerator"} }

func (k *kustomization) omitChart(chart chartEntry) {
	g := gap{reason: "helmCharts of kustomizations", path: k.dir, podsIn: []string{cmp.Or(chart.Namespace, inheritedNamespace)}}
	values, _ := k.readFile(chart.ValuesFile)
	if bytes.Contains(values, []byte("NetworkPolicy")) || bytes.Contains(chart.ValuesInline, []byte("NetworkPolicy")) {
		g.policiesIn = g.podsIn
	}
	k.omissions, k.lacksObjects = append(k.omissions, g), true
}

// omitEncrypted records the files that have more than Secrets.
func (k *kustomization) omitEncrypted(paths []string) {
	for _, path := range paths {
		var g gap
		data, _ := k.readFile(path)
		if g.addContents(data, fallbackNamespaces{inheritedNamespace, inheritedNamespace}); g.isRelevant() {
			k.omissions = append(k.omissions, g.withReason("encrypted files", k.resolve(path)))
		}
	}
}

// inlineOrFile returns the content of an entry that is YAML or the path of a local file.
func (k *kustomization) inlineOrFile(entry string) []byte {
	if strings.Contains(entry, "\n") || strings.HasPrefix(entry, "{") {
		return []byte(entry)
	}
	data, _ := k.readFile(entry)
	k.addMentionedFiles(data)
	return data
}

// documents returns the mappings in a YAML stream, or nil if it is invalid.
func documents(data []byte) (all []map[string]any) {
	for decoder := yamlv3.NewDecoder(bytes.NewReader(data)); ; {
		var document map[string]any
		if err := decoder.Decode(&document); errors.Is(err, io.EOF) {
			return all
		} else if err != nil {
			return nil
		}
		if document != nil {
			all = append(all, document)
		}
	}
}

// copyTransformers keeps the built-in transformers that read no files.
func (k *kustomization) copyTransformers(entries []string) (copies []string) {
	harmless := []string{
		"AnnotationsTransformer", "ImageTagTransformer", "LabelTransformer", "NamespaceTransformer",
		"PrefixSuffixTransformer", "PrefixTransformer", "ReplicaCountTransformer", "SuffixTransformer",
	}
	for _, entry := range entries {
		configs := documents(k.inlineOrFile(entry))
		if len(configs) == 0 {
			k.omitAnything("plugins of kustomizations")
		}
		for _, config := range configs {
			kind, _ := config["kind"].(string)
			data, err := json.Marshal(config)
			if err == nil && config["apiVersion"] == "builtin" && slices.Contains(harmless, kind) {
				copies = append(copies, k.write(data, k.file))
			} else {
				k.omitAnything("plugins of kustomizations")
			}
		}
	}
	return copies
}

func (k *kustomization) copyGenerators(generators []generator) (copies []generator) {
	copyInput := func(to []string, prefix, path string) []string {
		if name := k.copyFile(path); name != "" {
			return append(to, prefix+name)
		}
		k.omissions = append(k.omissions, gap{reason: "remote or missing files of generated ConfigMaps", path: k.dir})
		return to
	}
	for _, g := range generators {
		c := generator{Name: g.Name, Namespace: g.Namespace, Behavior: g.Behavior, Options: g.Options, Literals: g.Literals}
		for _, entry := range g.Files {
			key, path, hasKey := strings.Cut(entry, "=")
			if !hasKey {
				key, path = filepath.Base(entry), entry
			}
			c.Files = copyInput(c.Files, key+"=", path)
		}
		for _, path := range append(g.Envs, g.Env) {
			if path != "" {
				c.Envs = copyInput(c.Envs, "", path)
			}
		}
		copies = append(copies, c)
	}
	return copies
}

func (k *kustomization) copyPatches(f *kustomizationFile) {
	// isMissing replaces a path with that of the copy.
	isMissing := func(path *string) bool {
		if *path == "" {
			return false
		}
		copies := k.copyFiles([]string{*path})
		*path = strings.Join(copies, "")
		return len(copies) == 0
	}
	f.Patches = filterAndUpdate(f.Patches, func(p *patch) bool { return !isMissing(&p.Path) })
	f.PatchesJSON6902 = filterAndUpdate(f.PatchesJSON6902, func(p *patch) bool { return !isMissing(&p.Path) })
	f.Replacements = filterAndUpdate(f.Replacements, func(r *replacement) bool { return !isMissing(&r.Path) })
	f.PatchesStrategicMerge = filterAndUpdate(f.PatchesStrategicMerge, func(entry *string) bool {
		if strings.Contains(*entry, "\n") {
			*entry = k.write([]byte(*entry), k.file)
			return true
		}
		return *entry != "" && !isMissing(entry)
	})
}

// filterAndUpdate returns the items that update accepts, as it leaves them.
func filterAndUpdate[T any](items []T, update func(*T) bool) (kept []T) {
	for _, item := range items {
		if update(&item) {
			kept = append(kept, item)
		}
	}
	return kept
}

// tolerateMissingObjects rewrites the fields that fail if their object is missing. A patch with a target does not.
func (k *kustomization) tolerateMissingObjects(f *kustomizationFile) {
	var patches []patch
	for _, name := range f.PatchesStrategicMerge {
		patches = append(patches, patch{Path: name})
	}
	patches = slices.Concat(patches, f.Patches, f.PatchesJSON6902)
	f.Patches, f.PatchesJSON6902 = nil, nil
	f.PatchesStrategicMerge, f.Replicas = nil, nil
	for _, p := range patches {
		if p.Target != nil {
			f.Patches = append(f.Patches, p)
			continue
		}
		data := []byte(p.Patch)
		if p.Path != "" {
			data, _ = os.ReadFile(filepath.Join(k.copyDir, p.Path)) // k.err has the error of writing it
		}
		for _, document := range documents(data) {
			metadata, _ := document["metadata"].(map[string]any)
			k.patchesPolicies = k.patchesPolicies || document["kind"] == "NetworkPolicy"
			text, err := json.Marshal(document)
			k.err = cmp.Or(k.err, err)
			f.Patches = append(f.Patches, patch{Patch: string(text), Target: map[string]any{"kind": document["kind"], "name": metadata["name"]}})
		}
	}
	if len(k.includes) == 0 && !k.isComponent { // the object that such a generator changes is among the missing ones
		changesObject := func(g generator) bool { return g.Behavior == "merge" || g.Behavior == "replace" }
		f.ConfigMapGenerator = slices.DeleteFunc(f.ConfigMapGenerator, changesObject)
		f.SecretGenerator = slices.DeleteFunc(f.SecretGenerator, changesObject)
	}
}
