// Package render runs the user's kubectl, kustomize and helm, for `kith policy lint` and examples/render-gitops.
//
// Input: the directory of a kustomization or a chart. Output: the manifests that the program prints.
//
// Invariant: a program's time and output are limited.
//
// Out of scope: what a program may fetch or run. That depends on the files and flags, which the caller chooses.
package render

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/scheme"
)

// maxOutput limits the bytes of each of a program's two outputs.
const maxOutput = 128 << 20

// The reasons for which a Runner ends a program.
var (
	ErrTimeout  = errors.New("the time limit was exceeded")
	ErrTooLarge = errors.New("the output is too large")
)

// Runner runs the programs that PATH leads to.
type Runner struct {
	Timeout time.Duration // of one program
	Env     []string      // nil means the environment of this process
}

// Error is the failure of a program. Its text omits Stderr, which may quote values from the files.
type Error struct {
	Command string // the program and its subcommand
	Cause   error
	Stderr  []byte
}

func (e *Error) Error() string { return e.Command + ": " + e.Cause.Error() }
func (e *Error) Unwrap() error { return e.Cause }

// KustomizationIn returns the name of a directory's kustomization file, or "".
func KustomizationIn(dir string) string {
	for _, name := range []string{"kustomization.yaml", "kustomization.yml", "Kustomization"} {
		if info, err := os.Stat(filepath.Join(dir, name)); err == nil && info.Mode().IsRegular() {
			return name
		}
	}
	return ""
}

// Kustomize builds a kustomization with kubectl, or with kustomize if only that is installed.
func (r Runner) Kustomize(ctx context.Context, dir string, flags ...string) ([]byte, error) {
	out, err := r.Run(ctx, "kubectl", append([]string{"kustomize", dir}, flags...)...)
	if !errors.Is(err, exec.ErrNotFound) {
		return out, err
	}
	if _, lookErr := exec.LookPath("kustomize"); lookErr != nil {
		return nil, err
	}
	return r.Run(ctx, "kustomize", append([]string{"build", dir}, flags...)...)
}

// MaxReleaseName is the length of the longest release name that helm accepts.
const MaxReleaseName = 53

// Release is an installation of a chart.
type Release struct{ Name, Namespace string }

// FluxReleaseName returns the release name for the fields of a HelmRelease, as helm-controller's GetReleaseName and
// ShortenName do.
func FluxReleaseName(releaseName, targetNamespace, name string) string {
	name = cmp.Or(releaseName, strings.TrimPrefix(targetNamespace+"-"+name, "-"))
	if len(name) <= MaxReleaseName {
		return name
	}
	return fmt.Sprintf("%.40s-%.6x", name, sha256.Sum256([]byte(name)))
}

// BuiltInAPIs returns the stable kinds of Kubernetes, as GROUP/VERSION/KIND. Without a cluster, helm knows no kinds.
func BuiltInAPIs() []string {
	// client-go lacks these two groups.
	apis := []string{"apiextensions.k8s.io/v1/CustomResourceDefinition", "apiregistration.k8s.io/v1", "apiregistration.k8s.io/v1/APIService"}
	for kind, goType := range scheme.Scheme.AllKnownTypes() {
		_, isResource := reflect.New(goType).Interface().(metav1.Object)
		if isResource && !strings.Contains(kind.Version, "alpha") && !strings.Contains(kind.Version, "beta") {
			apis = append(apis, kind.GroupVersion().String()+"/"+kind.Kind)
		}
	}
	return apis
}

// Template renders a chart without its tests.
func (r Runner) Template(ctx context.Context, dir string, release Release, flags ...string) ([]byte, error) {
	args := append([]string{"template", "--skip-tests", "--namespace=" + release.Namespace}, flags...)
	args = append(args, "--api-versions="+strings.Join(BuiltInAPIs(), ","))
	return r.Run(ctx, "helm", append(args, "--", release.Name, dir)...)
}

// Run returns the standard output of a program, or an *Error. The first argument is the subcommand.
func (r Runner) Run(ctx context.Context, program string, args ...string) ([]byte, error) {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	ctx, cancel := context.WithTimeoutCause(ctx, r.Timeout, ErrTimeout)
	defer cancel()
	stdout, stderr := limitedBuffer{stop: stop}, limitedBuffer{stop: stop}
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	cmd.Env = r.Env
	cmd.WaitDelay = time.Second // the child of a wrapper script may keep the pipes open
	err := cmd.Run()
	if err == nil {
		return stdout.data, nil
	}
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	return nil, &Error{Command: fmt.Sprint(program, " ", args[0]), Cause: err, Stderr: bytes.TrimSpace(stderr.data)}
}

// limitedBuffer stops its program at maxOutput.
type limitedBuffer struct {
	data []byte
	stop context.CancelCauseFunc
}

func (b *limitedBuffer) Write(p []byte) (int, error) {
	if len(b.data)+len(p) > maxOutput {
		b.stop(ErrTooLarge)
		return 0, ErrTooLarge
	}
	b.data = append(b.data, p...)
	return len(p), nil
}
