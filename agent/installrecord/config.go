package installrecord

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/config/configvalues"
)

// ErrSettingsOmitted is wrapped by the error for a new installation that would drop a protective setting by omission.
var ErrSettingsOmitted = errors.New("the new installation omits settings that this node had before")

// RecordConfig records the configuration file of a starting agent. token is the agent's service account token.
//
// If a new installation omits a protected key of the recorded configuration, RecordConfig keeps the record and returns
// ErrSettingsOmitted. The configuration was then probably lost together with Kith's namespace. Within one installation,
// the removal of a key counts as deliberate.
func RecordConfig(dir, file, token string) error {
	values, err := configvalues.Parse(file)
	if err != nil {
		return err
	}
	var omitted []string
	err = Update(dir, func(r *Record) {
		installation := serviceAccountUID(token)
		if installation != r.Installation {
			omitted = omittedSettings(r.Config, values)
		}
		if len(omitted) == 0 {
			r.Config, r.Installation = cmp.Or(values.String(), "{}"), installation
		}
	})
	if len(omitted) > 0 {
		return fmt.Errorf("%w (%s): add these keys to the configuration, with the earlier values to keep them or with other values to change them",
			ErrSettingsOmitted, strings.Join(omitted, "; "))
	}
	return err
}

// omittedSettings returns the protected keys, with their values, that differ from the default in the recorded
// configuration and that values lacks. It skips a key that this version does not accept, because no user could add it.
func omittedSettings(recorded string, values configvalues.Values) (omitted []string) {
	before, _ := configvalues.Parse(recorded) // RecordConfig writes valid YAML
	for _, key := range slices.Sorted(maps.Keys(before)) {
		if values[key] != nil || !configvalues.IsProtected(key) {
			continue
		}
		alone, err := config.Parse(FileName, []byte(configvalues.Values{key: before[key]}.String()))
		// The printed forms are compared, because they do not distinguish an empty list from a nil one.
		if err == nil && fmt.Sprint(alone) != fmt.Sprint(config.Default()) {
			omitted = append(omitted, key+": "+configvalues.Format(before[key]))
		}
	}
	return omitted
}

// serviceAccountUID returns the UID in the claims of a token, or "". It needs no API server, which may be unreachable.
func serviceAccountUID(token string) string {
	var claims struct {
		Kubernetes struct{ ServiceAccount struct{ UID string } } `json:"kubernetes.io"`
	}
	_, rest, _ := strings.Cut(token, ".")
	encoded, _, _ := strings.Cut(rest, ".")
	if text, err := base64.RawURLEncoding.DecodeString(encoded); err != nil || json.Unmarshal(text, &claims) != nil {
		return ""
	}
	return claims.Kubernetes.ServiceAccount.UID
}
