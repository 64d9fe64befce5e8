package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/kithnet/kith/e2e/artifacts"
)

func readRepoFile(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("../../..", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// workflowRegistry runs the release workflow's step that sets REGISTRY for a GitHub account, and returns the value.
func workflowRegistry(t *testing.T, owner string) string {
	t.Helper()
	step := regexp.MustCompile(`run: (.*REGISTRY=.*)`).FindStringSubmatch(readRepoFile(t, ".github/workflows/release.yaml"))
	if step == nil {
		t.Fatal("no step of release.yaml sets REGISTRY")
	}
	cmd := exec.CommandContext(t.Context(), "bash", "-ec", step[1]+`; cat "$GITHUB_ENV"`)
	cmd.Env = append(os.Environ(), "GITHUB_REPOSITORY_OWNER="+owner, "GITHUB_ENV="+filepath.Join(t.TempDir(), "env"))
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", step[1], err, out)
	}
	return strings.TrimPrefix(strings.TrimSpace(string(out)), "REGISTRY=")
}

func TestWorkflowAcceptsOwnerWithCapitals(t *testing.T) {
	registry := workflowRegistry(t, "Some-Fork")
	if _, _, err := parseArgs([]string{"publish", "-registry", registry}); err != nil || registry != "ghcr.io/some-fork" {
		t.Errorf("got %s (%v), want ghcr.io/some-fork", registry, err)
	}
}

func TestDefaultImagesAreInRepositoryThatWorkflowPushesTo(t *testing.T) {
	owner := regexp.MustCompile(`module github.com/([^/]+)/`).FindStringSubmatch(readRepoFile(t, "go.mod"))[1]
	want := release{registry: workflowRegistry(t, owner)}.repository()
	if artifacts.KithRepository != want {
		t.Errorf("artifacts.KithRepository: got %s, want %s", artifacts.KithRepository, want)
	}
	for name, pattern := range map[string]string{
		"deploy/kith.yaml":                    `(?m)^ +image: ([^:\s]+):`,
		"deploy/flow-export.yaml":             `(?m)^ +image: ([^:\s]+):`,
		"deploy/helm/kith/values.yaml":        `(?m)^  repository: (\S+)`,
		"examples/install/kustomization.yaml": `images:\n  - name: (\S+)`,
	} {
		images := regexp.MustCompile(pattern).FindAllStringSubmatch(readRepoFile(t, name), -1)
		if len(images) == 0 {
			t.Errorf("%s names no image", name)
		}
		for _, image := range images {
			if image[1] != want {
				t.Errorf("%s: got %s, want %s", name, image[1], want)
			}
		}
	}
}
