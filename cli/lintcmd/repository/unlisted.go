package repository

import (
	"cmp"
	"path/filepath"
	"regexp"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/kithnet/kith/policy/lint"
)

// isUnlisted reports whether a kustomization leaves out a file or directory that none names: the path is below that
// kustomization or in one of its comments, and neither the user, Flux nor Argo CD applies the path in another way.
func (r *repository) isUnlisted(path string) bool {
	if len(r.kustomizations) == 0 {
		return false
	}
	isBelowKustomization := false
	for each := path; ; each = filepath.Dir(each) {
		if k := r.kustomizations[absolute(each)]; k != nil && k.err != nil {
			return false // an unreadable kustomization may list anything
		} else if k != nil && each != path {
			isBelowKustomization = true
		}
		appliesPath := func(d destination) bool { return !isBelowKustomization || d.appliesFiles }
		if isDirectory(each) && slices.ContainsFunc(r.deployersOf(pathInCheckout(each)), appliesPath) {
			return false
		}
		if r.isArgument[absolute(each)] || each == filepath.Dir(each) {
			return isBelowKustomization || each != path && r.isCommentedOut[absolute(path)]
		}
	}
}

// isUnlistedPolicySet reports whether a kustomization that nothing applies only adds policies to another. One with other
// objects, or with a base outside its directory, may be an application or an environment of its own.
func (r *repository) isUnlistedPolicySet(k *kustomization, objects []object) bool {
	hasOnlyPolicies := len(objects) > 0 && !slices.ContainsFunc(objects, func(o object) bool { return !o.isPolicy() })
	hasBase := slices.ContainsFunc(withIncluded(k), func(each *kustomization) bool {
		path, _ := filepath.Rel(absolute(k.dir), absolute(each.dir)) // both paths are absolute
		return !filepath.IsLocal(path)
	})
	return hasOnlyPolicies && !hasBase && !k.lacksObjects && !k.isIncluded && r.isUnlisted(k.dir)
}

// addUnlisted records a file or directory that is not applied, and its policies.
func (r *repository) addUnlisted(path string, objects []object) {
	r.gaps = append(r.gaps, gap{reason: "files that no kustomization lists", path: path})
	r.unlisted = append(r.unlisted, &part{path: path, objects: objects})
}

func (r *repository) warnOfUnlistedPolicies(report *lint.Report) {
	for _, p := range r.unlisted {
		for _, o := range p.objects {
			if o.isPolicy() {
				name := lint.Object{Kind: o.Kind, Namespace: o.key.namespace, Name: o.key.name}
				at := lint.Location{Object: name, File: o.File, Line: o.LineOffset + o.Node.Line}
				ignored := child(child(child(o.Node, "metadata"), "annotations"), lint.IgnoreKey)
				report.WarnOfUnlistedPolicy(at, p.path, cmp.Or(ignored, &yaml.Node{}).Value)
			}
		}
	}
}

var (
	manifestPathText = regexp.MustCompile(`[^\s"',=\[{]+\.(ya?ml|json)\b`)
	commentedEntry   = regexp.MustCompile(`(?m)^\s*#[#\s]*-\s+["']?([^\s"']+)`)
)

// addMentionedFiles adds the files in the text of a kustomization or a plugin's configuration to k.files. The copy
// omits some of them, such as a Secret's inputs and a plugin's patches, but they are not unlisted.
func (k *kustomization) addMentionedFiles(text []byte) {
	for _, path := range manifestPathText.FindAll(commentText.ReplaceAll(text, nil), -1) {
		if name := k.resolve(string(path)); isFile(name) {
			k.files = append(k.files, name)
		}
	}
}
