package install

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
)

// Containers holds the containers of the installed DaemonSets, by "DAEMONSET/CONTAINER".
type Containers map[string]corev1.Container

func (all Containers) add(set *appsv1.DaemonSet) {
	for _, c := range slices.Concat(set.Spec.Template.Spec.InitContainers, set.Spec.Template.Spec.Containers) {
		all[set.Name+"/"+c.Name] = c
	}
}

// keepManualEdits carries the edits that a cluster may depend on from an installed container over to its replacement:
// requests and limits above the manifest's, and a privileged wireguard-go.
func keepManualEdits(next *corev1.Container, installed corev1.Container) {
	next.Resources.Requests = largerResources(next.Resources.Requests, installed.Resources.Requests)
	next.Resources.Limits = largerResources(next.Resources.Limits, installed.Resources.Limits)
	for name, limit := range next.Resources.Limits {
		// Raise the limit to the request, because the API server rejects a request above its limit.
		if request := next.Resources.Requests[name]; request.Cmp(limit) > 0 {
			next.Resources.Limits[name] = request
		}
	}
	if s := installed.SecurityContext; next.Name == "wireguard" && s != nil && s.Privileged != nil && *s.Privileged {
		next.SecurityContext = s
	}
}

func largerResources(shipped, installed corev1.ResourceList) corev1.ResourceList {
	for name, quantity := range installed {
		if shipped == nil {
			shipped = corev1.ResourceList{}
		}
		if quantity.Cmp(shipped[name]) > 0 {
			shipped[name] = quantity
		}
	}
	return shipped
}

// ownershipWarnings describes how other tools' settings of a DaemonSet conflict with an installation by the CLI.
func ownershipWarnings(set *appsv1.DaemonSet) (warnings []string) {
	for _, entry := range set.ManagedFields {
		text := ""
		switch {
		case entry.Subresource != "":
		case gitOpsTool(entry) != "":
			text = fmt.Sprintf("Flux or Argo CD (field manager %s) applies DaemonSet %s, and will undo this change. "+
				"Make the change in its repository, or remove Kith from it without pruning", entry.Manager, set.Name)
		case entry.Manager == clientSideApplyManager:
			text = fmt.Sprintf("DaemonSet %s was applied with kubectl or kustomize. Patches to it are reset, except for the image, "+
				"its pull Secrets, raised resources and a privileged wireguard container", set.Name)
		}
		if text != "" && !slices.Contains(warnings, text) {
			warnings = append(warnings, text)
		}
	}
	return warnings
}

// overwrittenFields names the fields of a DaemonSet that another tool has set, and that applying u would change. It
// omits the image, which is one of the settings.
func (i Installer) overwrittenFields(ctx context.Context, u *unstructured.Unstructured) (fields []string) {
	_, err := i.resourceClient(u).Apply(ctx, u.GetName(), u, metav1.ApplyOptions{FieldManager: fieldManager, DryRun: []string{metav1.DryRunAll}})
	conflict, ok := errors.AsType[*apierrors.StatusError](err)
	if !ok || !apierrors.IsConflict(err) || conflict.ErrStatus.Details == nil {
		return nil // the real request reports any other error
	}
	for _, cause := range conflict.ErrStatus.Details.Causes {
		ours := slices.ContainsFunc([]string{clientSideApplyManager, restoreManager}, func(m string) bool { return strings.Contains(cause.Message, m) })
		if !ours && strings.HasPrefix(cause.Field, ".spec.template.spec") && !strings.HasSuffix(cause.Field, ".image") {
			fields = append(fields, cause.Field)
		}
	}
	return fields
}
