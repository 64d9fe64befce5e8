package agent

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"sync/atomic"

	"golang.org/x/sys/unix"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/internal/task"
)

var errConfigUpdated = errors.New("restarting, because the kubelet has replaced the outdated configuration that the agent started with")

// configCheck restarts an agent that started with an outdated configuration.
//
// The kubelet fills a ConfigMap volume from its cache. On a node that returns from an outage, it can start a new pod
// before that cache is current, and the rollout then counts the pod as updated. The check runs only at the start, so a
// later edit of the ConfigMap restarts no agent.
type configCheck struct {
	outdated atomic.Bool
}

func (a *agent) checkConfig(ctx context.Context, file string, running config.Config) error {
	want, _ := task.Retry(ctx, a.log, "ConfigMap kith", func() (*config.Config, error) {
		return readMountedConfigMap(ctx, a.client, agentNamespace(), os.Getenv("POD_NAME"))
	})
	if want == nil {
		return nil
	}
	return a.configCheck.run(ctx, a.log, file, running, *want)
}

// readMountedConfigMap returns the configuration in the API server's ConfigMap kith. It returns nil if the pod does not
// mount that ConfigMap, if the agent may not read it, or if this version cannot start with it.
func readMountedConfigMap(ctx context.Context, client kubernetes.Interface, namespace, pod string) (*config.Config, error) {
	const name = "kith"
	object, err := client.CoreV1().ConfigMaps(namespace).Get(ctx, name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) || apierrors.IsForbidden(err) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	// The request is a list, because the agent's role does not allow it to get a pod.
	pods, err := client.CoreV1().Pods(namespace).List(ctx, metav1.ListOptions{FieldSelector: "metadata.name=" + pod})
	if err != nil || len(pods.Items) == 0 {
		return nil, err
	}
	mounted := slices.ContainsFunc(pods.Items[0].Spec.Volumes, func(v corev1.Volume) bool { return v.ConfigMap != nil && v.ConfigMap.Name == name })
	key := filepath.Base(config.DefaultPath)
	if want, err := config.Parse(key, []byte(object.Data[key])); err == nil && mounted {
		return &want, nil
	}
	return nil, nil
}

// run returns nil at once if the running configuration is the wanted one. Otherwise it reports a problem, and returns
// errConfigUpdated once the file has another valid configuration.
func (c *configCheck) run(ctx context.Context, log *slog.Logger, file string, running, want config.Config) error {
	if reflect.DeepEqual(running, want) {
		return nil
	}
	c.outdated.Store(true)
	log.Warn("the mounted configuration is outdated; the agent restarts when the kubelet updates it")
	err := awaitDirectory(ctx, filepath.Dir(file), func() bool {
		mounted, err := config.Load(file)
		return err == nil && !reflect.DeepEqual(mounted, running)
	})
	if err == nil {
		return errConfigUpdated
	}
	if ctx.Err() == nil {
		log.Warn("cannot watch the configuration; delete this pod", "error", err)
	}
	return nil
}

// awaitDirectory waits until done returns true. It calls done again after each rename into dir, which is how the
// kubelet updates a volume.
func awaitDirectory(ctx context.Context, dir string, done func() bool) error {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return fmt.Errorf("create inotify instance: %w", err)
	}
	changes := os.NewFile(uintptr(fd), dir)
	defer changes.Close()
	if _, err := unix.InotifyAddWatch(fd, dir, unix.IN_MOVED_TO); err != nil {
		return fmt.Errorf("watch %s: %w", dir, err)
	}
	stop := context.AfterFunc(ctx, func() { _ = changes.Close() })
	defer stop()
	for buffer := make([]byte, 4096); err == nil && !done(); {
		_, err = changes.Read(buffer)
	}
	return err
}

func (c *configCheck) problems() []agentapi.Problem {
	if !c.outdated.Load() {
		return nil
	}
	return []agentapi.Problem{problems.WithDefaults(agentapi.Problem{
		Code: problems.CodeNodeBehind, Object: "ConfigMap kith", Detail: "the agent started with an outdated copy",
		Effect: "The node uses its previous settings.",
		Remedy: "The agent restarts when the kubelet updates the copy, usually within two minutes. If this lasts, delete the agent's pod.",
	})}
}
