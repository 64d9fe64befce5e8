package install

import (
	"context"
	"fmt"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/internal/phrase"
)

// checkPodAdmitted returns an error if admission refuses a DaemonSet's pods. The DaemonSet controller could then not
// replace a deleted pod.
func (i Installer) checkPodAdmitted(ctx context.Context, set *appsv1.DaemonSet) error {
	pod := &corev1.Pod{ObjectMeta: *set.Spec.Template.ObjectMeta.DeepCopy(), Spec: set.Spec.Template.Spec}
	pod.GenerateName = set.Name + "-"
	// The pod names its DaemonSet as the owner, because admission policies often exempt the pods of DaemonSets.
	pod.OwnerReferences = []metav1.OwnerReference{{APIVersion: "apps/v1", Kind: "DaemonSet", Name: set.Name, UID: set.UID, Controller: new(true)}}
	_, err := i.API.CoreV1().Pods(Namespace).Create(ctx, pod, metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}})
	if !isAdmissionRefusal(err) {
		return nil
	}
	return fmt.Errorf("admission refuses the pods of DaemonSet %s/%s: %s\nExempt them from that policy. "+
		"If it refuses only your user and not the DaemonSet controller, pass --skip-preflight", Namespace, set.Name, phrase.OneLine(err.Error()))
}

// isAdmissionRefusal reports whether an error would also stop the DaemonSet controller from replacing a pod. A full
// quota would not, because the old pod is deleted first, and neither would the user's own lack of RBAC permissions.
func isAdmissionRefusal(err error) bool {
	refused := apierrors.IsForbidden(err) || apierrors.IsInvalid(err) || apierrors.IsBadRequest(err)
	return refused && !slices.ContainsFunc([]string{"exceeded quota", "cannot create resource", "does not support dry run"}, func(text string) bool {
		return strings.Contains(err.Error(), text)
	})
}

// creationFailure returns "; " and the last error that the controller had with creating a DaemonSet's pods, or "".
func (i Installer) creationFailure(ctx context.Context, daemonSet string) string {
	last, err := i.LastCreationFailure(ctx, daemonSet)
	if err != nil || last == nil {
		return ""
	}
	return "; the DaemonSet controller's last error was: " + phrase.OneLine(last.Message)
}
