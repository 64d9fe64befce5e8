package install

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"github.com/kithnet/kith/cli/nodepod"
)

const (
	// savedConfigMap keeps the settings of deleted agents until all nodes are clean.
	savedConfigMap = "kith-uninstall"
	savedKey       = "settings.json"
	savedVersion   = 1

	// DefaultConfig is the Settings.Config of an uninstallation whose agents are known to have used the defaults. An
	// empty one means that their configuration is unknown.
	DefaultConfig = "{}"
)

// savedSettings is the stored format. A new field must be optional.
type savedSettings struct {
	Version     int      `json:"version"`
	Image       string   `json:"image"`
	PullSecrets []string `json:"imagePullSecrets,omitempty"`
	Config      string   `json:"config,omitempty"`
}

func decodeSavedSettings(text string) (Settings, error) {
	var saved savedSettings
	if err := json.Unmarshal([]byte(text), &saved); err != nil {
		return Settings{}, err
	}
	if saved.Version != savedVersion {
		return Settings{}, fmt.Errorf("it has format version %d: use the CLI that wrote it", saved.Version)
	}
	return Settings{Image: nodepod.Image{Name: saved.Image, PullSecrets: saved.PullSecrets}, Config: saved.Config}, nil
}

// SavedSettings returns the settings that an earlier uninstallation has saved, or the zero value.
func (i Installer) SavedSettings(ctx context.Context) (s Settings, err error) {
	stored, err := i.API.CoreV1().ConfigMaps(Namespace).Get(ctx, savedConfigMap, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		return s, nil
	}
	if err == nil {
		s, err = decodeSavedSettings(stored.Data[savedKey])
	}
	if err != nil {
		return s, fmt.Errorf("read ConfigMap %s/%s, or delete it and pass --image: %w", Namespace, savedConfigMap, err)
	}
	return s, nil
}

// saveSettings stores s for a later cleanup, unless Kith's namespace is gone. If the agents are still installed, it
// sets an empty s.Config to DefaultConfig.
func (i Installer) saveSettings(ctx context.Context, s *Settings) error {
	if _, err := i.Locate(ctx); err == nil {
		s.Config = cmp.Or(s.Config, DefaultConfig)
	}
	text, err := json.Marshal(savedSettings{Version: savedVersion, Image: s.Image.Name, PullSecrets: s.Image.PullSecrets, Config: s.Config})
	if err != nil {
		return err
	}
	configMaps := i.API.CoreV1().ConfigMaps(Namespace)
	stored := &corev1.ConfigMap{ObjectMeta: metav1.ObjectMeta{Name: savedConfigMap}, Data: map[string]string{savedKey: string(text)}}
	err = i.Retry(ctx, func() error {
		_, err := configMaps.Create(ctx, stored, metav1.CreateOptions{})
		if apierrors.IsAlreadyExists(err) {
			_, err = configMaps.Update(ctx, stored, metav1.UpdateOptions{})
		}
		return ignoreNotFound(err)
	})
	if err != nil {
		return fmt.Errorf("save the settings in ConfigMap %s/%s: %w", Namespace, savedConfigMap, err)
	}
	return nil
}
