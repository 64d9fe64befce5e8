package install

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/internal/config/configvalues"
	"github.com/kithnet/kith/internal/phrase"
)

// Change is a configuration key whose value differs between two configurations.
type Change struct {
	Key string
	// From and To are nil if the key is not set, and so has its default.
	From, To Value
}

// String returns the change as in "logLevel: info (default) -> debug".
func (c Change) String() string {
	describe := func(value Value) string {
		if value != nil {
			return configvalues.Format(value)
		}
		if defaultValue, known := Defaults()[c.Key]; known {
			return configvalues.Format(defaultValue) + " (default)"
		}
		return "not set"
	}
	return fmt.Sprintf("%s: %s -> %s", phrase.OneLine(c.Key), describe(c.From), describe(c.To))
}

// Changes compares two results of Values.String. It omits a key that is set to its default in one and absent in the
// other.
func Changes(from, to string) (changes []Change) {
	before, _ := ParseValues(from) // Values.String always writes valid YAML
	after, _ := ParseValues(to)
	effectiveBefore, effectiveAfter := Defaults(), Defaults()
	maps.Copy(effectiveBefore, before)
	maps.Copy(effectiveAfter, after)
	keys := slices.AppendSeq(slices.Collect(maps.Keys(before)), maps.Keys(after))
	slices.SortFunc(keys, configvalues.CompareKeys)
	for _, key := range slices.Compact(keys) {
		if configvalues.Format(effectiveBefore[key]) != configvalues.Format(effectiveAfter[key]) {
			changes = append(changes, Change{key, before[key], after[key]})
		}
	}
	return changes
}

// UndoArguments returns the arguments of `kith config set` that revert the changes, quoted for a POSIX shell.
func UndoArguments(changes []Change) string {
	var args []string
	for _, c := range changes {
		value := c.From
		if value == nil {
			value = Defaults()[c.Key]
		}
		text, isScalar := value.(string)
		if !isScalar {
			text = configvalues.Format(value)
		}
		args = append(args, output.ShellQuote(c.Key+"="+text))
	}
	return strings.Join(args, " ")
}

// CheckOmittedKeys returns an error if a configuration file would reset a protected key by leaving it out.
func CheckOmittedKeys(file string, changes []Change) error {
	var keys, settings []string
	for _, c := range changes {
		if _, known := Defaults()[c.Key]; known && c.To == nil && configvalues.IsProtected(c.Key) {
			keys, settings = append(keys, c.Key), append(settings, c.Key+": "+configvalues.Format(c.From))
		}
	}
	if len(keys) == 0 {
		return nil
	}
	return fmt.Errorf("%s replaces the whole configuration and omits %s, so nothing was changed\n"+
		"to keep the installed %s, add to the file: %s\n"+
		"to return to the default, write the default in the file, or run while Kith is installed: kith config unset %s",
		file, strings.Join(keys, ", "), phrase.Plural(len(keys), "value"), strings.Join(settings, "; "), strings.Join(keys, " "))
}

// CheckStateDirKept returns an error if a configuration moves the state directory of running agents. An agent that
// starts with an empty directory loses its keys and its records of running pods.
func (c Installation) CheckStateDirKept(config string) error {
	values, err := ParseValues(config)
	if err != nil {
		return err
	}
	dir, _ := values["stateDir"].(string)
	defaultValue, _ := Defaults()["stateDir"].(string)
	if dir = cmp.Or(dir, defaultValue); c.stateDir == "" || dir == c.stateDir {
		return nil
	}
	return fmt.Errorf("stateDir would change from %s to %s, which cuts off every running pod, so nothing was changed\n"+
		`keep stateDir: %s, or follow "Move the state directory" in the manual`, c.stateDir, dir, c.stateDir)
}

// ErrSettingsReplaced means that another tool has changed the image or the configuration while a command was running.
var ErrSettingsReplaced = errors.New("another tool has changed the installation meanwhile")

// checkHasSettings returns an error unless the installation has the image and the configuration that were applied.
func (c Installation) checkHasSettings(applied Settings) error {
	var lines []string
	if c.Image.Name != applied.Image.Name {
		lines = append(lines, fmt.Sprintf("image: %s -> %s", applied.Image.Name, phrase.OneLine(c.Image.Name)))
	}
	for _, change := range Changes(applied.Config, c.Config) {
		lines = append(lines, change.String())
	}
	if len(lines) > 0 {
		return fmt.Errorf("%w:\n  %s\nMake the change with that tool, or stop it and repeat this command", ErrSettingsReplaced, strings.Join(lines, "\n  "))
	}
	return c.CheckConfigKnown()
}
