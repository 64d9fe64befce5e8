package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"
	"strings"
)

// difference is a change that can break a script. Its name is a change of the exit code, a JSON path, or "lines".
type difference struct{ name, detail string }

// differences compares the exit codes, and the standard output if its format is meant for programs.
func differences(format string, before, now result) (all []difference) {
	if before.code != now.code {
		detail := fmt.Sprintf("standard error was %q, is %q", before.stderr, now.stderr)
		all = append(all, difference{fmt.Sprintf("exit %d became %d", before.code, now.code), detail})
	}
	if before.stdout == "" && before.code == exitUsage {
		return all
	}
	switch format {
	case "json":
		return append(all, jsonDifferences("$", decodeJSON(before.stdout), decodeJSON(now.stdout))...)
	case "yaml":
		return append(all, lineDifferences(yamlLines(before.stdout), yamlLines(now.stdout))...)
	case "list":
		return append(all, lineDifferences(strings.Split(before.stdout, "\n"), strings.Split(now.stdout, "\n"))...)
	}
	return all
}

// decodeJSON returns the value in text, or text itself if it is not JSON. It wraps several values in an object, so that
// they differ from an array.
func decodeJSON(text string) any {
	var all []any
	decoder := json.NewDecoder(strings.NewReader(text))
	for {
		var value any
		switch err := decoder.Decode(&value); {
		case err == nil:
			all = append(all, value)
		case !errors.Is(err, io.EOF):
			return text
		case len(all) == 1:
			return all[0]
		default:
			return map[string]any{"sequence": all}
		}
	}
}

// jsonDifferences compares two JSON values. An object may gain fields, and a field with prose may change its content.
func jsonDifferences(path string, before, now any) (all []difference) {
	changed := []difference{{path, fmt.Sprintf("was %.300s, is %.300s", fmt.Sprint(before), fmt.Sprint(now))}}
	if reflect.TypeOf(before) != reflect.TypeOf(now) {
		return changed
	}
	if isProse(path) {
		return nil
	}
	switch before := before.(type) {
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(before)) {
			all = append(all, jsonDifferences(path+"."+key, before[key], now.(map[string]any)[key])...)
		}
	case []any:
		if len(before) != len(now.([]any)) {
			return changed
		}
		for i, item := range now.([]any) {
			all = append(all, jsonDifferences(path+"[]", before[i], item)...)
		}
	default:
		if before != now {
			return changed
		}
	}
	return all
}

// isProse reports whether the field at path has sentences for people.
func isProse(path string) bool {
	return slices.ContainsFunc([]string{".reason", ".notes", ".unknown", ".causes[].before", ".causes[].now"}, func(field string) bool {
		return strings.HasSuffix(path, field)
	})
}

// yamlLines returns the lines of text without comments and empty lines.
func yamlLines(text string) (all []string) {
	for line := range strings.Lines(text) {
		content, _, _ := strings.Cut(line, "#")
		if strings.TrimSpace(content) != "" {
			all = append(all, strings.TrimRight(content, " \n"))
		}
	}
	return all
}

func lineDifferences(before, now []string) []difference {
	for i := range max(len(before), len(now)) {
		was, is := before[i:min(i+1, len(before))], now[i:min(i+1, len(now))]
		if !slices.Equal(was, is) {
			return []difference{{"lines", fmt.Sprintf("the first that differs was %q, is %q", was, is)}}
		}
	}
	return nil
}
