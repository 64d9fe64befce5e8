package bootrules

import (
	"context"
	"path/filepath"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"sigs.k8s.io/yaml"
)

const (
	// installationName names the agents' DaemonSet and ConfigMap.
	installationName = "kith"
	// successorTimeout limits the API requests of RemoveIfAbandoned. It fits in the pod's grace period of five seconds.
	successorTimeout = 3 * time.Second
)

// RemoveIfAbandoned removes the rules if no later agent will maintain them, as after an uninstallation or a rollback
// with any tool. The agent calls it when it stops. The rules stay if the API server does not respond.
func (k *Keeper) RemoveIfAbandoned(ctx context.Context, client kubernetes.Interface, pod types.NamespacedName) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), successorTimeout)
	defer cancel()
	if !k.Enabled || pod.Name == "" || !isAbandoned(ctx, client, pod) {
		return nil
	}
	k.Log.Info("removing the rules for the next boot, because Kith is being uninstalled or bootProtection is now off")
	return updateFile(filepath.Join(k.Dir, rulesFile), "")
}

func isAbandoned(ctx context.Context, client kubernetes.Interface, pod types.NamespacedName) bool {
	// The rules stay unless the pod is being deleted, because a shutdown of the node also stops the agent. The request
	// is a list, because the agent's role does not allow it to get a pod.
	pods, err := client.CoreV1().Pods(pod.Namespace).List(ctx, metav1.ListOptions{FieldSelector: "metadata.name=" + pod.Name})
	if err != nil || len(pods.Items) > 0 && pods.Items[0].DeletionTimestamp == nil {
		return meansUninstalled(err)
	}
	daemonSet, err := client.AppsV1().DaemonSets(pod.Namespace).Get(ctx, installationName, metav1.GetOptions{})
	if err != nil || daemonSet.DeletionTimestamp != nil {
		return err == nil || meansUninstalled(err)
	}
	configMap, err := client.CoreV1().ConfigMaps(pod.Namespace).Get(ctx, installationName, metav1.GetOptions{})
	// A missing key bootProtection also reveals a rollback, because an older agent rejects that key. Only this key is
	// parsed, because config.Parse would reject the keys of a later release.
	var next struct{ BootProtection bool }
	return err == nil && yaml.Unmarshal([]byte(configMap.Data["kith.yaml"]), &next) == nil && !next.BootProtection
}

// meansUninstalled reports whether an API error shows that Kith has been uninstalled. A denied request counts, because
// Helm and kubectl delete the agents' ServiceAccount together with the DaemonSet.
func meansUninstalled(err error) bool {
	return apierrors.IsNotFound(err) || apierrors.IsUnauthorized(err) || apierrors.IsForbidden(err)
}
