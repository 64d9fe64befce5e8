package repository

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/kithnet/kith/cli/internal/input"
	"github.com/kithnet/kith/internal/render"
)

// skipSchemas keeps helm from downloading the schemas that a chart's schema refers to. Helm 3.16 added the flag.
const skipSchemas = "--skip-schema-validation"

// kubeVersion names a supported release. Helm's default depends on its build, and is 1.20 after go install.
const kubeVersion = "--kube-version=1.36.0"

var errNoHelm = errors.New("helm is missing or too old")

// chart is a chart of the repository, and its copy.
type chart struct {
	dir, copyDir string
	release      render.Release
	isLibrary    bool
	// subcharts has the absolute directories of the dependencies with a file:// repository.
	subcharts         []string
	lacksDependencies bool
	emptiedFiles      []string // the files whose content the copy lacks
	unknownAPIs       gap      // has no path if the chart tests only for built-in APIs
	err               error    // why there is no copy
}

// addCharts renders the charts that are neither libraries nor dependencies, with their default values.
func (r *repository) addCharts(ctx context.Context, dirs []string) {
	var charts []*chart
	var subcharts []string
	for i, dir := range dirs {
		c := &chart{dir: dir, copyDir: filepath.Join(r.tempDir, fmt.Sprint("c", i))}
		c.err = c.copy(dir, c.copyDir, nil)
		charts, subcharts = append(charts, c), append(subcharts, c.subcharts...)
	}
	charts = slices.DeleteFunc(charts, func(c *chart) bool { return c.isLibrary || slices.Contains(subcharts, absolute(c.dir)) })
	if len(charts) == 0 {
		return
	}
	if _, err := r.runner.Run(ctx, "helm", "template", skipSchemas, "--help"); err != nil {
		for _, c := range charts {
			c.err = errNoHelm
		}
	}
	fallback := r.chartNamespace()
	outputs := renderAll(charts, func(c *chart) ([]byte, error) {
		data, err := r.renderChart(ctx, c, fallback)
		if err == nil {
			c.unknownAPIs = r.gapOfAPIs(ctx, c, data)
		}
		return data, err
	})
	for i, c := range charts {
		if outputs[i].err != nil {
			r.gaps = append(r.gaps, c.gap().withReason(c.describeFailure(outputs[i].err), c.dir))
		} else {
			r.addChart(c, outputs[i].data)
		}
	}
}

// chartNamespace returns the namespace for a chart that nothing else places. Unless the user chose one, that is the
// only namespace with policies and no workloads, because those policies are then for the charts.
func (r *repository) chartNamespace() string {
	var withPolicies, withWorkloads []string
	for _, p := range r.parts {
		for _, o := range p.objects {
			if o.isWorkload() {
				withWorkloads = append(withWorkloads, o.key.namespace)
			} else if o.isPolicy() && o.key.namespace != "" {
				withPolicies = append(withPolicies, o.key.namespace)
			}
		}
	}
	withoutWorkloads := slices.DeleteFunc(sortedSet(withPolicies), func(namespace string) bool { return slices.Contains(withWorkloads, namespace) })
	if r.source.Namespace == "default" && len(withoutWorkloads) == 1 {
		return withoutWorkloads[0]
	}
	return r.source.Namespace
}

// renderChart chooses the chart's release, and renders it.
func (r *repository) renderChart(ctx context.Context, c *chart, fallback string) ([]byte, error) {
	known := r.destinationOf(c.dir)
	c.release = render.Release{Name: releaseName(known.Name, c.release.Name), Namespace: cmp.Or(known.Namespace, fallback)}
	if c.err != nil {
		return nil, c.err
	}
	template := func() ([]byte, error) {
		return r.runner.Template(ctx, c.copyDir, c.release, skipSchemas, kubeVersion, "--include-crds")
	}
	data, err := template()
	if err != nil || known.Namespace != "" || r.source.Namespace != "default" {
		return data, err
	}
	// A chart that puts workloads or policies into one particular namespace is meant to be installed there.
	objects, _ := parseObjects(c.dir, data) // addChart reports the error
	var named []string
	for _, o := range objects {
		if (o.isWorkload() || o.isPolicy()) && namespaceName.MatchString(o.key.namespace) {
			named = append(named, o.key.namespace)
		}
	}
	if named = sortedSet(named); len(named) != 1 || named[0] == fallback {
		return data, nil
	}
	c.release.Namespace = named[0]
	return template()
}

// releaseName returns the first candidate that helm accepts.
func releaseName(candidates ...string) string {
	for _, name := range candidates {
		if namespaceName.MatchString(name) && len(name) <= render.MaxReleaseName {
			return name
		}
	}
	return "release"
}

// copy mirrors a chart with symbolic links. The mirror has the local dependencies, and does not declare the
// dependencies that would have to be downloaded. parents has the charts that depend on this one.
func (c *chart) copy(dir, to string, parents []string) error {
	if slices.Contains(parents, absolute(dir)) {
		return errors.New("the chart depends on itself")
	}
	declarations := []string{"Chart.yaml", "requirements.yaml"}
	err := cmp.Or(c.linkEntries(dir, to, append(declarations, "charts", ".git")), c.linkEntries(filepath.Join(dir, "charts"), filepath.Join(to, "charts"), nil))
	for _, file := range declarations {
		if err != nil || !isFile(filepath.Join(dir, file)) {
			continue
		}
		node, readErr := readMapping(filepath.Join(dir, file))
		if readErr != nil {
			return readErr
		}
		if file == "Chart.yaml" && len(parents) == 0 {
			c.release.Name, c.isLibrary = textAt(node, "name"), textAt(node, "type") == "library"
		}
		removeField(node, "kubeVersion") // the user's cluster may have another release than kubeVersion
		if dependencies := child(node, "dependencies"); dependencies != nil {
			dependencies.Content = slices.DeleteFunc(dependencies.Content, func(d *yaml.Node) bool { return !c.linkDependency(d, dir, to, parents) })
		}
		data, marshalErr := yaml.Marshal(node)
		err = cmp.Or(marshalErr, os.WriteFile(filepath.Join(to, file), data, 0o600))
	}
	return err
}

// linkDependency makes a dependency of the chart in dir available in its mirror, and reports whether that was possible.
func (c *chart) linkDependency(dependency *yaml.Node, dir, to string, parents []string) bool {
	name := textAt(dependency, "name")
	path, isLocal := strings.CutPrefix(textAt(dependency, "repository"), "file://")
	if path = filepath.Join(dir, path); isLocal {
		c.subcharts = append(c.subcharts, absolute(path))
	}
	entries, _ := os.ReadDir(filepath.Join(to, "charts")) // copy created the directory
	for _, entry := range entries {
		metadata, _ := readMapping(filepath.Join(to, "charts", entry.Name(), "Chart.yaml")) // an archive has none
		version, hasName := strings.CutPrefix(entry.Name(), name+"-")
		if textAt(metadata, "name") == name || hasName && archiveVersion.MatchString(version) {
			return true
		}
	}
	if isLocal && isFile(filepath.Join(path, "Chart.yaml")) {
		// A new directory cannot be a link into the repository.
		mirror, err := os.MkdirTemp(filepath.Join(to, "charts"), "local-")
		if err == nil && c.copy(path, mirror, append(slices.Clip(parents), absolute(dir))) == nil {
			return true
		}
	}
	c.lacksDependencies = true
	return false
}

var archiveVersion = regexp.MustCompile(`^v?\d.*\.tgz$`)

// linkEntries creates the directory to, with a symbolic link for each entry of dir, if dir exists. An
// encrypted template or an unreadable file would make helm fail, so it becomes an empty file.
func (c *chart) linkEntries(dir, to string, except []string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	err = cmp.Or(err, os.MkdirAll(to, 0o700))
	for _, entry := range entries {
		// The comparison ignores case, as some file systems do.
		if slices.ContainsFunc(except, func(name string) bool { return strings.EqualFold(name, entry.Name()) }) {
			continue
		}
		source, link := filepath.Join(dir, entry.Name()), filepath.Join(to, entry.Name())
		isTemplate := slices.Contains(pathElements(strings.TrimPrefix(link, c.copyDir)), "templates")
		switch {
		case isTemplate && entry.IsDir():
			err = cmp.Or(err, c.linkEntries(source, link, nil))
		case isTemplate && isEncrypted(source), entry.Name() != "values.yaml" && isUnreadable(source):
			c.emptiedFiles = append(c.emptiedFiles, source)
			err = cmp.Or(err, os.WriteFile(link, nil, 0o600))
		default:
			err = cmp.Or(err, os.Symlink(filepath.Join(absolute(dir), entry.Name()), link))
		}
	}
	return err
}

func isEncrypted(name string) bool {
	if !isFile(name) {
		return false
	}
	data, _ := input.ReadFile(name, input.MaxDocument) // an unreadable file is no evidence
	return input.IsCiphertext(data)
}

// isUnreadable reports whether a path is a dangling link, or a regular file that cannot be opened.
func isUnreadable(name string) bool {
	if !isFile(name) {
		return isDanglingLink(name)
	}
	file, err := os.Open(name)
	return err != nil || file.Close() != nil
}

func readMapping(file string) (*yaml.Node, error) {
	var document yaml.Node
	data, err := input.ReadFile(file, input.MaxDocument)
	if err = cmp.Or(err, yaml.Unmarshal(data, &document)); err != nil || len(document.Content) == 0 {
		return nil, cmp.Or(err, errors.New("the file is empty"))
	}
	return document.Content[0], nil
}

// templates returns the template files of the chart and of its dependencies.
func (c *chart) templates() (files []string) {
	for _, dir := range append([]string{c.dir}, c.subcharts...) {
		isTemplate := func(name string) bool {
			return slices.Contains(pathElements(strings.TrimPrefix(name, dir)), "templates")
		}
		files = append(files, filesBelow(dir, isTemplate)...)
	}
	return files
}

// gap returns what the chart's templates may create.
func (c *chart) gap() gap {
	return gapOfFiles(c.templates(), fallbackNamespaces{c.release.Namespace, c.release.Namespace})
}

// policyCondition captures the value on which a template's policy probably depends.
var policyCondition = regexp.MustCompile(`\{\{-? *if [^}]*\.Values\.([\w.]*(?i:networkpolic|netpol)[\w.]*)`)

// describeEnablingFlag returns the chart's directory, with the flag that probably turns its policies on.
func (c *chart) describeEnablingFlag() string {
	for _, t := range readTemplates(c.copyDir, "") {
		if match := policyCondition.FindSubmatch(t.text); match != nil && policyText.Match(t.text) && !t.isPacked {
			if bytes.HasPrefix(match[1], []byte("global.")) {
				t.valuePrefix = ""
			}
			return fmt.Sprintf("%s (--set %s%s=true)", c.dir, t.valuePrefix, match[1])
		}
	}
	return c.dir
}

func (c *chart) describeFailure(err error) string {
	switch {
	case errors.Is(err, errNoHelm):
		return "charts (install helm 3.16 or later to render them)"
	case errors.Is(err, render.ErrTimeout) || errors.Is(err, render.ErrTooLarge):
		return "charts that take too long or are too large"
	case c.lacksDependencies:
		return "charts that do not render without their dependencies (run helm dependency build DIR)"
	}
	return "charts that do not render with their default values (helm template DIR says why)"
}

// sourceComment matches the line with which helm starts each document, and captures the path below the chart.
var sourceComment = regexp.MustCompile(`^# Source: [^/]+/(.*)`)

// addChart adds the part for a chart's output.
func (r *repository) addChart(c *chart, data []byte) {
	objects, err := parseObjects(c.dir, data)
	lines := strings.Split(string(data), "\n")
	for i := range objects {
		o, file := &objects[i], filepath.Join(c.dir, "Chart.yaml")
		for _, line := range slices.Backward(lines[:min(o.LineOffset+o.Node.Line, len(lines))]) {
			if match := sourceComment.FindStringSubmatch(line); match != nil {
				if template := filepath.Join(c.dir, match[1]); isFile(template) {
					file = template
				}
				break
			}
		}
		o.moveTo(file, nil, lineOfKind(file, o.Kind))
	}
	p := r.newPart(c.dir, objects, c.release.Namespace)
	p.hasAssumedNamespace = r.destinationOf(c.dir).Namespace == ""
	if err != nil {
		p.gaps = append(p.gaps, c.gap().withReason("invalid output of charts", c.dir))
	} else if !slices.ContainsFunc(objects, object.isPolicy) && !c.unknownAPIs.hasPolicies && c.gap().hasPolicies {
		const reason = "policies that are off in a chart's default values (use helm template DIR --set VALUE | kith policy lint -f -)"
		g := gap{reason: reason, path: c.describeEnablingFlag(), hasPolicies: true}
		if r.hasPoliciesIn(c.release.Namespace) { // the installation may turn on the policies that lift a denial
			g.policiesIn = []string{c.release.Namespace}
		}
		p.gaps = append(p.gaps, g)
	}
	if c.unknownAPIs.path != "" {
		p.gaps = append(p.gaps, c.unknownAPIs)
	}
	for _, name := range c.emptiedFiles {
		g := gap{reason: "encrypted or unreadable files of charts", path: name}
		if isTemplate := slices.Contains(pathElements(strings.TrimPrefix(name, c.dir)), "templates"); isTemplate && !namesSecret(name) {
			g.isUnreadable = true
			g.podsIn, g.policiesIn = []string{c.release.Namespace}, []string{c.release.Namespace}
		}
		p.gaps = append(p.gaps, g)
	}
	if c.lacksDependencies {
		p.gaps = append(p.gaps, gap{reason: "dependencies of charts (run helm dependency build DIR)", path: c.dir, podsIn: []string{c.release.Namespace}})
	}
	r.summary.Assumptions = append(r.summary.Assumptions, fmt.Sprintf("%s is release %s in namespace %s, with default values", c.dir, c.release.Name, c.release.Namespace))
	r.addPart(p)
}

func (r *repository) hasPoliciesIn(namespace string) bool {
	return slices.ContainsFunc(r.parts, func(p *part) bool {
		return slices.ContainsFunc(p.objects, func(o object) bool { return o.isPolicy() && o.key.namespace == namespace })
	})
}

// lineOfKind returns the first line of a template that declares a kind, or 1.
func lineOfKind(file, kind string) int {
	data, _ := input.ReadFile(file, input.MaxDocument) // helm has read the file
	lines := strings.Split(string(data), "\n")
	return 1 + max(0, slices.IndexFunc(lines, func(line string) bool { return strings.TrimRight(line, " \r") == "kind: "+kind }))
}
