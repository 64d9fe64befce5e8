package install

import (
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"go.yaml.in/yaml/v3"

	"github.com/kithnet/kith/deploy"
	"github.com/kithnet/kith/internal/config"
	"github.com/kithnet/kith/internal/config/configvalues"
	"github.com/kithnet/kith/internal/phrase"
)

// Values is a configuration that the CLI can edit and check against the embedded defaults.
type Values configvalues.Values

// Value is a string or a []Value.
type Value = configvalues.Value

// ParseValues reads a configuration file without validating its keys and values, which may be those of another version.
func ParseValues(text string) (Values, error) {
	values, err := configvalues.Parse(text)
	return Values(values), err
}

// String returns the values as a configuration file with sorted keys. It is empty if there are no values.
func (v Values) String() string { return configvalues.Values(v).String() }

// commentedKeyPattern matches a key in the reference configuration, where each one is commented out with its default.
var commentedKeyPattern = regexp.MustCompile(`(?m)^( *)#(\w+:.*)$`)

// Defaults returns the default of every key that users may set.
func Defaults() Values {
	var text strings.Builder
	for _, line := range commentedKeyPattern.FindAllStringSubmatch(deploy.Manifest(), -1) {
		text.WriteString(line[1] + line[2] + "\n")
	}
	values, _ := ParseValues(text.String()) // TestDefaultsMatchAgent covers the embedded text
	maps.DeleteFunc(values, isMigrationKey)
	return values
}

func isMigrationKey(key string, _ Value) bool { return strings.HasPrefix(key, "migration.") }

// splitConfig separates the "migration" section of a configuration file from the other keys, and drops the comments.
func splitConfig(text string) (rest string, migration *Migration, err error) {
	values, err := ParseValues(text)
	if err != nil {
		return "", nil, err
	}
	var file struct{ Migration *Migration }
	if err := yaml.Unmarshal([]byte(text), &file); err != nil {
		return "", nil, err
	}
	if file.Migration != nil && len(file.Migration.Interfaces) == 0 {
		file.Migration = nil
	}
	maps.DeleteFunc(values, isMigrationKey)
	return values.String(), file.Migration, nil
}

// CheckConfig validates a user's configuration file and returns it for Settings.Config.
func CheckConfig(name string, text []byte) (string, error) {
	if _, err := config.Parse(name, text); err != nil {
		return "", err
	}
	rest, migration, err := splitConfig(string(text))
	if err == nil && migration != nil {
		err = errors.New("remove the section migration, which kith migrate manages")
	}
	if err != nil {
		return "", fmt.Errorf("%s: %w", name, err)
	}
	return rest, nil
}

// Set parses text as the value of key. The items of a list are separated by commas, with optional brackets and quotes.
// A list is not parsed as YAML, because the parser rejects [::/0] and reads [fd00::, fd01::] as mappings.
func (v Values) Set(key, text string) error {
	defaultValue, known := Defaults()[key]
	if !known {
		return unknownKeyError(key)
	}
	_, isList := defaultValue.([]Value)
	if !isList {
		v[key] = configvalues.Normalize(key, text)
		return nil
	}
	items, isOpened := strings.CutPrefix(strings.TrimSpace(text), "[")
	items, isClosed := strings.CutSuffix(items, "]")
	if isOpened != isClosed {
		return fmt.Errorf("%s: %q is not a list such as a,b or [a, b]", key, text)
	}
	list := []Value{}
	for item := range strings.FieldsFuncSeq(items, func(r rune) bool { return r == ',' || unicode.IsSpace(r) }) {
		list = append(list, strings.Trim(item, `"'`))
	}
	v[key] = list
	return nil
}

// Unset returns key to its default. It also accepts an unknown key that is set, so that a mistake can be removed.
func (v Values) Unset(key string) error {
	_, isSet := v[key]
	if _, known := Defaults()[key]; !known && !isSet {
		return unknownKeyError(key)
	}
	delete(v, key)
	return nil
}

func unknownKeyError(key string) error {
	var similar []string
	for _, known := range slices.Sorted(maps.Keys(Defaults())) {
		if key != "" && strings.Contains(strings.ToLower(known), strings.ToLower(key)) {
			similar = append(similar, known)
		}
	}
	if len(similar) > 0 && len(similar) <= 5 {
		return fmt.Errorf("unknown key %q: did you mean %s?", key, strings.Join(similar, " or "))
	}
	return fmt.Errorf("unknown key %q: kith config view --all lists the keys", key)
}

// Check validates the values as the agent does. Its errors name keys instead of lines.
func (v Values) Check() error {
	_, err := config.Parse(configKey, []byte(v.String()))
	if invalid, ok := errors.AsType[*config.Error](err); ok && invalid.Key != "" {
		return fmt.Errorf("%s: %s: %s", phrase.OneLine(invalid.Key), invalid.Problem, invalid.Fix)
	}
	return err
}
