package repository

import (
	"archive/tar"
	"cmp"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/internal/input"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/internal/render"
)

// template is a template file of a chart or of a subchart.
type template struct {
	text        []byte
	valuePrefix string // with which the top chart sets the template's values, such as "cache."
	isPacked    bool   // the prefix is then unknown
}

// readTemplates returns the templates of a chart that helm has rendered, followed by those of its subcharts.
func readTemplates(dir, valuePrefix string) (all []template) {
	for _, name := range filesBelow(filepath.Join(dir, "templates"), isFile) {
		text, _ := input.ReadFile(name, input.MaxDocument) // helm has read the file
		all = append(all, template{text: text, valuePrefix: valuePrefix})
	}
	metadata, _ := readMapping(filepath.Join(dir, "Chart.yaml"))
	requirements, _ := readMapping(filepath.Join(dir, "requirements.yaml")) // only old charts have one
	entries, _ := os.ReadDir(filepath.Join(dir, "charts"))
	for _, entry := range entries {
		path := filepath.Join(dir, "charts", entry.Name())
		subchart, err := readMapping(filepath.Join(path, "Chart.yaml"))
		if err != nil {
			all = append(all, readPackedTemplates(path)...)
			continue
		}
		prefix := textAt(subchart, "name") + "."
		for _, dependency := range nodesAt(cmp.Or(requirements, metadata), "dependencies") {
			if alias := textAt(dependency, "alias"); alias != "" && textAt(dependency, "name")+"." == prefix {
				prefix = alias + "."
			}
		}
		if textAt(subchart, "type") == "library" {
			prefix = "" // its templates get the values of the chart that includes them
		}
		all = append(all, readTemplates(path, valuePrefix+prefix)...)
	}
	return all
}

func readPackedTemplates(file string) (all []template) {
	packed, err := os.Open(file) // input.ReadFile would change bytes that look like line breaks
	if err != nil {
		return nil
	}
	defer packed.Close()
	unpacked, err := gzip.NewReader(packed)
	if err != nil {
		return nil
	}
	archive := tar.NewReader(io.LimitReader(unpacked, int64(input.MaxManifests)))
	for header, err := archive.Next(); err == nil; header, err = archive.Next() {
		if strings.Contains(header.Name, "/templates/") {
			text, _ := io.ReadAll(archive) // Next returns the error too
			all = append(all, template{text: text, isPacked: true})
		}
	}
	return all
}

var (
	// apiTest matches an action that tests for an API, directly or through a helper such as Bitnami's.
	apiTest = regexp.MustCompile(`\{\{[^}]*(\.Capabilities\.APIVersions|(?i:apiVersions\.has))[^}]*`)
	// apiName captures an API in a string, and its group.
	apiName = regexp.MustCompile("[\"`]((?:([a-z0-9.-]+)/)?v\\d\\w*(?:/\\w+)?)[\"`]")
)

// gapOfAPIs returns the gap for the chart's tests for APIs whose result depends on the cluster. data is the chart's
// output without those APIs. A second rendering with the APIs shows whether they affect policies or pods.
func (r *repository) gapOfAPIs(ctx context.Context, c *chart, data []byte) (g gap) {
	without, _ := parseObjects(c.dir, data) // addChart reports the error
	builtIn, apis := render.BuiltInAPIs(), []string{}
	for _, t := range readTemplates(c.copyDir, "") {
		for _, test := range apiTest.FindAll(t.text, -1) {
			names := apiName.FindAllStringSubmatch(string(test), -1)
			if len(names) == 0 { // anything in the template may depend on the test
				g.addContents(t.text, fallbackNamespaces{c.release.Namespace, c.release.Namespace})
				apis = append(apis, "a computed name")
			}
			for _, name := range names {
				api, group := name[1], name[2]
				isBuiltIn := !strings.Contains(group, ".") || slices.ContainsFunc(builtIn, func(b string) bool { return strings.HasPrefix(b, group+"/") })
				// Helm always claims to have the removed versions of built-in groups.
				isRemoved := strings.Contains(api, "beta") && slices.ContainsFunc(without, func(o object) bool { return o.APIVersion == api })
				if !isBuiltIn || isRemoved {
					apis = append(apis, api)
				}
			}
		}
	}
	if apis = sortedSet(apis); len(apis) == 0 {
		return g
	}
	const reason = "charts that test for APIs (use helm template DIR --api-versions API | kith policy lint -f -)"
	path := fmt.Sprintf("%s (%s)", c.dir, phrase.ListWithOthers(apis, maxPaths))
	data, err := r.runner.Template(ctx, c.copyDir, c.release, skipSchemas, kubeVersion, "--api-versions="+strings.Join(apis, ","))
	with, parseErr := parseObjects(c.dir, data)
	if err != nil || parseErr != nil {
		return c.gap().withReason(reason, path)
	}
	for _, o := range slices.Concat(without, with) {
		isSame := func(other object) bool { return other.key == o.key && (!o.isPolicy() || !other.differsFrom(o)) }
		switch namespace := cmp.Or(o.key.namespace, c.release.Namespace); {
		case !o.isPolicy() && !o.isWorkload(), slices.ContainsFunc(without, isSame) && slices.ContainsFunc(with, isSame):
		case o.isWorkload():
			g.podsIn = sortedSet(append(g.podsIn, namespace))
		case o.isClusterScoped():
			g.hasPolicies, g.policiesIn = true, sortedSet(append(g.policiesIn, allNamespaces))
		default:
			g.hasPolicies, g.policiesIn = true, sortedSet(append(g.policiesIn, namespace))
		}
	}
	return g.withReason(reason, path)
}
