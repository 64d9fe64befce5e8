// Package install applies and removes Kith's objects, for `kith install`, `uninstall` and `migrate`.
//
// The objects come from an embedded manifest, which is generated from the Helm chart. Render inserts the image and the
// configuration in the same way as the chart's templates, and an end-to-end test checks that both give the same
// objects.
package install

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"

	appsv1 "k8s.io/api/apps/v1"
	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/resource"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/intstr"
	utilyaml "k8s.io/apimachinery/pkg/util/yaml"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/nodepod"
	"github.com/kithnet/kith/deploy"
	"github.com/kithnet/kith/internal/config"
)

const (
	// Namespace is the only namespace that the embedded manifest supports.
	Namespace = "kith-system"
	// MigratedLabel selects the nodes that run Kith during a migration.
	MigratedLabel = "kith.network/migrated"

	wireGuardDaemonSet = "kith-wireguard"
	configKey          = "kith.yaml"
)

// Settings are the parameters of an installation.
type Settings struct {
	Image nodepod.Image
	// Config is the text of the agent's configuration file, without its "migration" section.
	Config string
	// Migration is nil unless Kith runs alongside the CNI plugin that it is replacing.
	Migration *Migration
	// Containers are the installed containers, whose manual edits Render keeps.
	Containers Containers
}

// Migration is the "migration" section of the agent's configuration.
type Migration struct {
	Interfaces []string `yaml:"interfaces"`
	Nodes      []string `yaml:"nodes"`
}

// section returns the migration as a section of the configuration file.
func (m *Migration) section() string {
	values := Values{}
	for key, names := range map[string][]string{"migration.interfaces": m.Interfaces, "migration.nodes": m.Nodes} {
		list := []Value{}
		for _, name := range names {
			list = append(list, name)
		}
		values[key] = list
	}
	return values.String()
}

func decodeManifest(manifest string) (objects []*unstructured.Unstructured, err error) {
	decoder := utilyaml.NewYAMLToJSONDecoder(strings.NewReader(manifest))
	for {
		u := &unstructured.Unstructured{}
		if err := decoder.Decode(u); errors.Is(err, io.EOF) {
			return objects, nil
		} else if err != nil {
			return nil, fmt.Errorf("read the embedded manifest: %w", err)
		}
		objects = append(objects, u)
	}
}

// Render returns the objects in the order in which they are applied.
func Render(s Settings) ([]*unstructured.Unstructured, error) {
	text := s.Config
	if s.Migration != nil {
		text += s.Migration.section()
	}
	cfg, err := config.Parse(configKey, []byte(text))
	if err != nil {
		return nil, err
	}
	objects, err := decodeManifest(deploy.Manifest())
	for _, u := range objects {
		switch u.GetKind() {
		case "ConfigMap":
			reference, _, _ := unstructured.NestedString(u.Object, "data", configKey)
			file := strings.TrimSuffix(reference+"\n"+text, "\n")
			_, tooLarge := config.Parse(configKey, []byte(file))
			err = errors.Join(err, tooLarge, unstructured.SetNestedField(u.Object, file, "data", configKey))
		case "DaemonSet":
			err = errors.Join(err, renderDaemonSet(u, s, cfg, text))
		}
	}
	return slices.DeleteFunc(objects, func(u *unstructured.Unstructured) bool {
		return u.GetName() == wireGuardDaemonSet && cfg.WireGuard.Implementation == config.ImplementationKernel
	}), err
}

func renderDaemonSet(u *unstructured.Unstructured, s Settings, cfg config.Config, text string) (err error) {
	var set appsv1.DaemonSet
	if err := runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, &set); err != nil {
		return err
	}
	const checksum = "checksum/config"
	if shipped, ok := set.Spec.Template.Annotations[checksum]; ok && text != "" {
		set.Spec.Template.Annotations[checksum] = fmt.Sprintf("%x", sha256.Sum256([]byte(shipped+text)))
	}
	pod := &set.Spec.Template.Spec
	if set.Name == cluster.DaemonSetName && cfg.Flows.Export != config.ExportOff {
		if err := addFlowExport(pod); err != nil {
			return err
		}
	}
	if s.Migration != nil {
		maps.Copy(pod.NodeSelector, map[string]string{MigratedLabel: "true"})
	}
	for _, name := range s.Image.PullSecrets {
		pod.ImagePullSecrets = append(pod.ImagePullSecrets, corev1.LocalObjectReference{Name: name})
	}
	dirs := map[string]string{"cni-bin": cfg.CNI.BinDir, "cni-conf": cfg.CNI.ConfDir, "state": cfg.StateDir, "run": cfg.RunDir}
	for _, v := range pod.Volumes {
		if dir, ok := dirs[v.Name]; ok {
			v.HostPath.Path = dir
		} else if v.Name == "wireguard" {
			v.HostPath.Path = path.Join(cfg.RunDir, "wireguard")
		}
	}
	for _, containers := range [][]corev1.Container{pod.InitContainers, pod.Containers} {
		for i := range containers {
			containers[i].Image = s.Image.Name
			renderContainer(&containers[i], cfg, dirs)
			keepManualEdits(&containers[i], s.Containers[set.Name+"/"+containers[i].Name])
			if containers[i].Name == "wireguard" && cfg.WireGuard.Implementation == config.ImplementationKernel {
				lowerIdleRequest(containers[i].Resources.Requests)
			}
		}
	}
	u.Object, err = runtime.DefaultUnstructuredConverter.ToUnstructured(&set)
	unstructured.RemoveNestedField(u.Object, "status")
	return err
}

// lowerIdleRequest replaces the default CPU request of a container that never runs wireguard-go. It keeps any other
// request, which a LimitRange may require.
func lowerIdleRequest(requests corev1.ResourceList) {
	if requests.Cpu().Equal(resource.MustParse("50m")) {
		requests[corev1.ResourceCPU] = resource.MustParse("1m")
	}
}

func renderContainer(c *corev1.Container, cfg config.Config, dirs map[string]string) {
	for i, mount := range c.VolumeMounts {
		if dir, ok := dirs[mount.Name]; ok {
			c.VolumeMounts[i].MountPath = dir
		}
	}
	if c.Name != cluster.AgentContainer {
		return
	}
	health := intstr.FromInt32(int32(cfg.Health.Port))
	c.ReadinessProbe.HTTPGet.Port, c.LivenessProbe.HTTPGet.Port = health, health
	if cfg.Metrics.Address.IsValid() {
		c.Ports = []corev1.ContainerPort{{Name: "metrics", ContainerPort: int32(cfg.Metrics.Address.Port())}}
	}
}

// Print writes the objects as YAML.
func Print(w io.Writer, objects []*unstructured.Unstructured) error {
	for _, u := range objects {
		text, err := yaml.Marshal(u.Object)
		if err == nil {
			_, err = fmt.Fprintf(w, "---\n%s", text)
		}
		if err != nil {
			return fmt.Errorf("write %s: %w", kindAndName(u), err)
		}
	}
	return nil
}

func kindAndName(u *unstructured.Unstructured) string {
	return u.GetKind() + " " + path.Join(u.GetNamespace(), u.GetName())
}

// ManifestImage returns the image that the embedded manifest names.
func ManifestImage() string {
	_, rest, _ := strings.Cut(deploy.Manifest(), "\n          image: ")
	image, _, _ := strings.Cut(rest, "\n")
	return image
}

// Repository returns an image's name without its tag and digest.
func Repository(image string) string {
	name, _, _ := strings.Cut(image, "@")
	if i := strings.LastIndex(name, ":"); i > strings.LastIndex(name, "/") {
		return name[:i]
	}
	return name
}
