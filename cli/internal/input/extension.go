package input

import (
	"path"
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

// MayDescribeObjects reports whether a file's base name is that of a manifest, of an encrypted file, or of the input of
// a tool that generates manifests.
func MayDescribeObjects(base string) bool {
	sources := []string{".jsonnet", ".libsonnet", ".cue", ".k", ".pkl", ".nix", ".tf", ".tfvars", ".hcl", ".tpl", ".tmpl", ".gotmpl", ".j2", ".env", ".tgz"}
	encrypted := []string{".age", ".asc", ".enc", ".gpg", ".pgp", ".sops", ".vault"}
	return HasManifestExtension(base) || base == "Kustomization" || slices.Contains(append(sources, encrypted...), path.Ext(base))
}
