package install

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/sets"
	"k8s.io/apimachinery/pkg/util/version"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/util/csaupgrade"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/nodepaths"
	"github.com/kithnet/kith/cli/internal/output"
)

const (
	fieldManager           = "kith"
	clientSideApplyManager = "kubectl-client-side-apply"
	nameLabel              = "app.kubernetes.io/name"
	versionLabel           = "app.kubernetes.io/version"
)

// Installer changes a cluster and reports its progress.
type Installer struct {
	*cluster.Client
	Out io.Writer
	// StepTimeout is the timeout of each step that waits for pods.
	StepTimeout time.Duration
	// AllAtOnce makes Install replace the agents of all nodes together, instead of in verified batches.
	AllAtOnce bool
	// SkipPreflight makes Install replace pods without checking that admission accepts the new ones.
	SkipPreflight bool

	// changes is what Install has changed in the configuration.
	changes []Change
	// nodePathsBefore is how the nodes responded to each other before Install. It is empty for a new installation.
	nodePathsBefore []nodepaths.Result
}

// Printf writes one line of progress.
func (i Installer) Printf(format string, args ...any) { fmt.Fprintf(i.Out, format+"\n", args...) }

// Retry repeats a request while the API server is unavailable.
func (i Installer) Retry(ctx context.Context, request func() error) error {
	return cluster.Poll(ctx, i.StepTimeout, func() error { return cluster.PermanentIfRejected(request()) })
}

func (i Installer) resourceClient(u *unstructured.Unstructured) dynamic.ResourceInterface {
	plural, _ := meta.UnsafeGuessKindToResource(u.GroupVersionKind())
	return i.Dynamic(cluster.Resource{GroupVersionResource: plural, Namespace: u.GetNamespace()})
}

// Install applies the objects. If Kith is installed, it then updates the reachable nodes in verified batches, and
// returns a *StoppedError if one of them fails. Only Verify shows that the whole cluster works.
func (i *Installer) Install(ctx context.Context, current Installation, s Settings) error {
	i.changes = Changes(current.Config, s.Config)
	objects, err := Render(s)
	if err != nil {
		return err
	}
	if !current.Installed {
		i.changes = Changes("", s.Config) // current may hold the settings of an earlier installation
		return i.applyAll(ctx, current, s, objects)
	}
	if err := current.CheckStateDirKept(s.Config); err != nil {
		return err
	}
	r := &rollout{Installer: *i, daemonSets: []string{cluster.DaemonSetName}}
	r.probePortChanges = slices.ContainsFunc(i.changes, func(c Change) bool { return c.Key == "probe.port" })
	for _, u := range objects {
		if u.GetKind() != "DaemonSet" {
			continue
		}
		if fields := i.overwrittenFields(ctx, u); len(fields) > 0 {
			i.Printf("warning: this resets manual changes to %s: %s", kindAndName(u), output.Abbreviate(fields))
		}
		if !isAgentDaemonSet(u) {
			r.daemonSets = slices.Insert(r.daemonSets, 0, u.GetName())
		}
		if err := pauseController(u); err != nil {
			return err
		}
	}
	if err := r.begin(ctx, current); err != nil {
		return err
	}
	i.nodePathsBefore, r.nodePathsBefore = r.checkpoint.NodePaths, r.checkpoint.NodePaths
	if err = i.applyAll(ctx, current, s, objects); err == nil {
		err = r.run(ctx)
	}
	if err != nil {
		return r.stop(ctx, err)
	}
	return r.finish(context.WithoutCancel(ctx))
}

func isAgentDaemonSet(u *unstructured.Unstructured) bool {
	return u.GetKind() == "DaemonSet" && u.GetName() == cluster.DaemonSetName
}

func (i Installer) applyAll(ctx context.Context, current Installation, s Settings, objects []*unstructured.Unstructured) error {
	for _, u := range objects {
		err := i.Retry(ctx, func() error { return i.apply(ctx, current, u) })
		if isForbiddenFlowSchema(u, err) {
			i.Printf("warning: skipped %s, without which pods start more slowly while the API server is overloaded: %v", kindAndName(u), err)
		} else if err != nil {
			return fmt.Errorf("apply %s: %w", kindAndName(u), err)
		}
	}
	i.Printf("Applied the manifests with image %s.", s.Image.Name)
	return i.Retry(ctx, func() error {
		return ignoreNotFound(i.API.CoreV1().ConfigMaps(Namespace).Delete(ctx, savedConfigMap, metav1.DeleteOptions{}))
	})
}

// isForbiddenFlowSchema reports whether the user may not write the FlowSchema, which is the only object that Kith works
// without.
func isForbiddenFlowSchema(u *unstructured.Unstructured, err error) bool {
	return u.GetKind() == "FlowSchema" && apierrors.IsForbidden(err)
}

func (i Installer) apply(ctx context.Context, current Installation, u *unstructured.Unstructured) error {
	client := i.resourceClient(u)
	live, err := client.Get(ctx, u.GetName(), metav1.GetOptions{})
	switch {
	case apierrors.IsNotFound(err):
	case err != nil:
		return err
	case u.GetKind() == "CustomResourceDefinition" && current.shouldKeepCRD(live, u):
		i.Printf("Kept the existing %s, which is newer or was installed by other software.", kindAndName(u))
		return nil
	default:
		// Take ownership of the fields set by an earlier kubectl apply or rollback, so that fields that are no
		// longer in the manifest are removed.
		patch, err := csaupgrade.UpgradeManagedFieldsPatch(live, sets.New(clientSideApplyManager, restoreManager), fieldManager)
		if err == nil && patch != nil {
			_, err = client.Patch(ctx, u.GetName(), types.JSONPatchType, patch, metav1.PatchOptions{})
		}
		if err != nil {
			return err
		}
	}
	_, err = client.Apply(ctx, u.GetName(), u, metav1.ApplyOptions{FieldManager: fieldManager, Force: true})
	return err
}

// shouldKeepCRD reports whether the live CRD must be left unchanged, because it is newer than the shipped one or was
// installed by other software. The Helm chart applies the same rule.
//
// A CRD that Kith installed is recognized by an Argo CD annotation that the upstream CRD lacks. An installation
// without a version label predates that annotation, so its CRD is assumed to be Kith's.
func (c Installation) shouldKeepCRD(live, shipped *unstructured.Unstructured) bool {
	const bundle, marker = "policy.networking.k8s.io/bundle-version", "argocd.argoproj.io/sync-options"
	have, want := live.GetAnnotations(), shipped.GetAnnotations()
	return have[marker] != want[marker] && (!c.Installed || c.version != "") || isNewerVersion(have[bundle], want[bundle])
}

func isNewerVersion(a, b string) bool {
	va, errA := version.ParseGeneric(a)
	vb, errB := version.ParseGeneric(b)
	return errA == nil && errB == nil && va.GreaterThan(vb)
}

// DaemonSets returns the names of the DaemonSets that run on each node.
func DaemonSets() []string { return []string{cluster.DaemonSetName, wireGuardDaemonSet} }

func ignoreNotFound(err error) error {
	if apierrors.IsNotFound(err) {
		return nil
	}
	return err
}
