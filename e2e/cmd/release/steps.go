package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/kithnet/kith/e2e/artifacts"
)

// imageFile is the artifact that holds the release's image reference: REPOSITORY:VERSION@DIGEST.
const imageFile = "image.txt"

func (r release) repository() string { return r.registry + "/kith" }

func (r release) imageArchivePath() string {
	return filepath.Join(r.dir, "kith-image-"+r.version+".tar")
}

func (r release) build(ctx context.Context) error {
	if err := errors.Join(os.RemoveAll(r.dir), os.MkdirAll(r.dir, 0o755)); err != nil {
		return err
	}
	if err := r.BuildReleaseIndex(ctx, r.imageArchivePath(), r.repository(), r.version); err != nil {
		return err
	}
	scratch, digest, err := r.extractImage(ctx)
	defer os.RemoveAll(scratch)
	if err != nil {
		return err
	}
	image := r.repository() + ":" + r.version + "@" + digest
	if err := r.writeManifests(image); err != nil {
		return err
	}
	if err := r.packageChart(ctx, filepath.Join(scratch, "chart"), digest); err != nil {
		return err
	}
	if err := r.writeImageSBOMs(ctx, scratch, digest); err != nil {
		return err
	}
	if err := r.buildCLI(ctx, image); err != nil {
		return err
	}
	r.Logf("wrote release %s to %s", r.version, r.dir)
	return nil
}

// extractImage extracts the image archive to a temporary directory, and returns the directory and the digest of the
// index.
func (r release) extractImage(ctx context.Context) (dir, digest string, err error) {
	if dir, err = os.MkdirTemp("", "kith-image-"); err != nil {
		return "", "", err
	}
	if out, err := exec.CommandContext(ctx, "tar", "-xf", r.imageArchivePath(), "-C", dir).CombinedOutput(); err != nil {
		return dir, "", fmt.Errorf("extract %s: %w: %s", r.imageArchivePath(), err, out)
	}
	var layout struct{ Manifests []struct{ Digest string } }
	text, err := os.ReadFile(filepath.Join(dir, "index.json"))
	if err != nil || json.Unmarshal(text, &layout) != nil || len(layout.Manifests) != 1 {
		return dir, "", fmt.Errorf("%s is not an OCI archive of one index: run make release", r.imageArchivePath())
	}
	return dir, layout.Manifests[0].Digest, nil
}

func (r release) writeManifests(image string) error {
	const label = "app.kubernetes.io/version: "
	pin := strings.NewReplacer(artifacts.KithImage, image, label+`"`+artifacts.KithVersion+`"`, label+`"`+r.version+`"`)
	for _, name := range []string{"kith.yaml", "flow-export.yaml", "uninstall.yaml", "kith-boot.service"} {
		text, err := os.ReadFile(filepath.Join(r.root, "deploy", name))
		if err != nil {
			return err
		}
		if err := os.WriteFile(filepath.Join(r.dir, name), []byte(pin.Replace(string(text))), 0o644); err != nil {
			return err
		}
	}
	return os.WriteFile(filepath.Join(r.dir, imageFile), []byte(image+"\n"), 0o644)
}

// packageChart packages a copy of the chart whose default values pin the release's image.
func (r release) packageChart(ctx context.Context, dir, digest string) error {
	if err := os.CopyFS(dir, os.DirFS(filepath.Join(r.root, "deploy", "helm", "kith"))); err != nil {
		return err
	}
	values := filepath.Join(dir, "values.yaml")
	text, err := os.ReadFile(values)
	if err != nil {
		return err
	}
	pin := strings.NewReplacer("  repository: "+artifacts.KithRepository, "  repository: "+r.repository(), `  digest: ""`, "  digest: "+digest)
	if err := os.WriteFile(values, []byte(pin.Replace(string(text))), 0o644); err != nil {
		return err
	}
	return r.runTool(ctx, nil, "helm", "package", dir, "--version="+r.version[1:], "--app-version="+r.version, "--destination="+r.dir)
}

// writeImageSBOMs writes an SBOM for each image of the index. syft reads only single-image OCI layouts, so index.json
// is rewritten for each image.
func (r release) writeImageSBOMs(ctx context.Context, dir, digest string) error {
	var index struct{ Manifests []v1.Descriptor }
	text, err := os.ReadFile(filepath.Join(dir, "blobs", strings.Replace(digest, ":", "/", 1)))
	if err := errors.Join(err, json.Unmarshal(text, &index)); err != nil {
		return fmt.Errorf("read the image index: %w", err)
	}
	for _, image := range index.Manifests {
		single, err := json.Marshal(v1.IndexManifest{SchemaVersion: 2, Manifests: []v1.Descriptor{image}})
		if err := errors.Join(err, os.WriteFile(filepath.Join(dir, "index.json"), single, 0o644)); err != nil {
			return err
		}
		sbom := filepath.Join(r.dir, fmt.Sprintf("kith-image-%s-%s.sbom.json", r.version, image.Platform.Architecture))
		err = r.runTool(ctx, nil, "syft", "scan", "oci-dir:"+dir, "--platform="+image.Platform.String(), "--output=spdx-json="+sbom,
			"--source-name="+r.repository(), "--source-version="+r.version)
		if err != nil {
			return err
		}
	}
	return nil
}

// buildCLI runs GoReleaser as a snapshot, which needs no tag and uploads nothing, and collects its results.
func (r release) buildCLI(ctx context.Context, image string) error {
	syft, err := r.Tool(ctx, "syft")
	if err != nil {
		return err
	}
	env := []string{"KITH_VERSION=" + r.version, "KITH_IMAGE=" + image, "PATH=" + os.Getenv("PATH") + ":" + filepath.Dir(syft)}
	if err := r.runTool(ctx, env, "goreleaser", "release", "--snapshot", "--clean", "--parallelism=1", "--timeout=2h"); err != nil {
		return err
	}
	dist := filepath.Join(r.root, "build", "goreleaser")
	entries, err := os.ReadDir(dist)
	for _, e := range entries {
		if slices.ContainsFunc([]string{".tar.gz", ".zip", ".sbom.json", "checksums.txt"}, func(suffix string) bool { return strings.HasSuffix(e.Name(), suffix) }) {
			err = errors.Join(err, os.Rename(filepath.Join(dist, e.Name()), filepath.Join(r.dir, e.Name())))
		}
	}
	return errors.Join(err, os.Rename(filepath.Join(dist, "krew", "kith.yaml"), filepath.Join(r.dir, "krew.yaml")), os.RemoveAll(dist))
}

func (r release) publish(ctx context.Context) error {
	text, _ := os.ReadFile(filepath.Join(r.dir, imageFile))
	built := regexp.MustCompile(`^(.+):(v[^@]+)@`).FindStringSubmatch(string(text))
	if _, err := os.Stat(filepath.Join(r.dir, "checksums.txt")); err != nil || built == nil {
		return fmt.Errorf("%s has no complete release: run make release first", r.dir)
	}
	r.version = built[2]
	layout, digest, err := r.extractImage(ctx)
	defer os.RemoveAll(layout)
	if err != nil {
		return err
	}
	if err := r.runTool(ctx, nil, "crane", "push", layout, r.repository()+":"+r.version); err != nil {
		return err
	}
	push := []string{"push", filepath.Join(r.dir, "kith-"+r.version[1:]+".tgz"), "oci://" + r.registry + "/charts"}
	if regexp.MustCompile(`^(localhost|127\.0\.0\.1)(:|/|$)`).MatchString(r.registry) {
		push = append(push, "--plain-http") // use HTTP for a loopback registry, as crane and containerd do by default
	}
	if err := r.runTool(ctx, nil, "helm", push...); err != nil {
		return err
	}
	image := r.repository() + ":" + r.version + "@" + digest
	r.Logf("pushed %s and oci://%s/charts/kith:%s", image, r.registry, r.version[1:])
	if built[1] != r.repository() {
		r.Logf("the artifacts name %s: install with --image %s, or with the Helm value image.repository=%s", built[1], image, r.repository())
	}
	return nil
}
