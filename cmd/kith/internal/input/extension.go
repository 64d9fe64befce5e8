package input

import (
	"slices"
	"strings"
)

// HasManifestExtension reports whether any extension of a file's base name is that of a manifest, in either case. It
// therefore also matches a template such as policy.yaml.tmpl.
func HasManifestExtension(base string) bool {
	return slices.ContainsFunc(strings.Split(strings.ToLower(base), ".")[1:], func(ext string) bool {
		return ext == "yaml" || ext == "yml" || ext == "json"
	})
}
