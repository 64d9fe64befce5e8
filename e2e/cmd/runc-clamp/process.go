package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// clampProcess rewrites the OCI process spec that a runc command line refers to, if any.
func clampProcess(args []string) error {
	file, member := findProcessSpec(args)
	if file == "" {
		return nil
	}
	own, err := readLimits()
	if err != nil || own.hasSysResource {
		return err
	}
	if err := clampSpecFile(file, member, own); err != nil {
		return fmt.Errorf("clamp %s: %w", file, err)
	}
	return nil
}

// findProcessSpec returns the file that holds the OCI process spec of a runc command line, and the JSON key of the spec
// in that file. file is empty if the command has no spec, and member is empty if the spec is the whole document.
func findProcessSpec(args []string) (file, member string) {
	bundle, process, command := ".", "", ""
	for i := 0; i < len(args); i++ {
		name, value, inline := strings.Cut(args[i], "=")
		if !inline && i+1 < len(args) {
			value = args[i+1]
		}
		switch {
		case name == "--bundle" || name == "-b":
			bundle = value
		case name == "--process" || name == "-p":
			process = value
		case command == "" && !strings.HasPrefix(name, "-"):
			command = name
			continue
		}
		if flagTakesValue(name) && !inline {
			i++
		}
	}
	switch command {
	case "create", "run", "restore":
		return filepath.Join(bundle, "config.json"), "process"
	case "exec":
		return process, ""
	}
	return "", ""
}

func flagTakesValue(flag string) bool {
	switch flag {
	case "--root", "--log", "--log-format", "--criu", "--rootless", "--bundle", "-b", "--process", "-p", "--pid-file", "--console-socket":
		return true
	}
	return false
}

func clampSpecFile(file, member string, own ownLimits) error {
	content, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	decoder := json.NewDecoder(strings.NewReader(string(content)))
	decoder.UseNumber()
	var spec map[string]any
	if err := decoder.Decode(&spec); err != nil {
		return err
	}
	process := spec
	if member != "" {
		process, _ = spec[member].(map[string]any)
	}
	own.clamp(process)
	if content, err = json.Marshal(spec); err != nil {
		return err
	}
	st, err := os.Stat(file)
	if err != nil {
		return err
	}
	return os.WriteFile(file, content, st.Mode())
}
