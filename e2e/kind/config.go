package kind

import (
	"fmt"

	"sigs.k8s.io/yaml"
)

// configOverrides are the settings that this machine and its container engine need in addition to a standard kind
// configuration file.
type configOverrides struct {
	name string
	// apiServerAddress is the IP on which the API server's port is published. Empty keeps kind's default.
	apiServerAddress string
	// patches are YAML patches for the kubeadm and kubelet configurations. The "kind:" field of each patch selects the
	// configuration that it applies to.
	patches []string
}

// applyOverrides applies overrides to a kind configuration file, and keeps all its other settings.
func applyOverrides(file []byte, add configOverrides) ([]byte, error) {
	var cluster map[string]any
	if err := yaml.UnmarshalStrict(file, &cluster); err != nil {
		return nil, fmt.Errorf("read kind configuration: %w", err)
	}
	if cluster["kind"] != "Cluster" {
		return nil, fmt.Errorf("read kind configuration: kind is %q, want Cluster", cluster["kind"])
	}
	cluster["name"] = add.name
	networking, ok := cluster["networking"].(map[string]any)
	if !ok {
		networking = map[string]any{}
		cluster["networking"] = networking
	}
	if add.apiServerAddress != "" {
		networking["apiServerAddress"] = add.apiServerAddress
	}
	if len(add.patches) > 0 {
		patches, _ := cluster["kubeadmConfigPatches"].([]any)
		for _, patch := range add.patches {
			patches = append(patches, patch)
		}
		cluster["kubeadmConfigPatches"] = patches
	}
	out, err := yaml.Marshal(cluster)
	if err != nil {
		return nil, fmt.Errorf("write kind configuration: %w", err)
	}
	return out, nil
}
