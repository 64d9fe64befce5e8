package main

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

var (
	flagLinePattern       = regexp.MustCompile(`(?m)^ {2,6}(?:(-\w), )?(--?[a-z][\w-]*)(?:\s|\[|$)`)
	completedFlagPattern  = regexp.MustCompile(`(?m)^--?\w[\w-]*`)
	completionLinePattern = regexp.MustCompile(`(?m)^([a-z][a-z-]*)\t`)
)

// commandsAndFlags builds the programs and lists the commands and flags in their help.
func commandsAndFlags(dir string) ([]string, error) {
	bin, err := os.MkdirTemp("", "kith-programs-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(bin)
	if _, err := runCommand(dir, "go", "build", "-ldflags=-s -w", "-o", bin, "./cmd/kith", "./cmd/kith-agent", "./cmd/kith-wireguard"); err != nil {
		return nil, err
	}
	var names []string
	for queue := [][]string{{"kith"}, {"kith-agent"}, {"kith-agent", "install-cni"}, {"kith-wireguard"}}; len(queue) > 0; queue = queue[1:] {
		words := queue[0]
		program, command := filepath.Join(bin, words[0]), "command "+strings.Join(words, " ")
		help, err := runCommand(bin, program, slices.Concat(words[1:], []string{"--help"})...)
		if err != nil && len(flagsInHelp(help)) == 0 { // the agent exits 1 after printing its help
			return nil, err
		}
		names = append(names, command)
		flags := flagsInHelp(help)
		if strings.Contains(help, "\nConnection flags, such as") { // the help omits these flags, but the completion has all
			completions, err := runCommand(bin, program, slices.Concat([]string{"__complete"}, words[1:], []string{"-"})...)
			if err != nil {
				return nil, err
			}
			flags = completedFlagPattern.FindAllString(completions, -1)
		}
		for _, flag := range flags {
			names = append(names, command+" "+flag)
		}
		if !strings.Contains(help, "\nCommands:\n") && !strings.Contains(help, " COMMAND [flags]\n") {
			continue
		}
		completions, err := runCommand(bin, program, slices.Concat([]string{"__complete"}, words[1:], []string{""})...)
		if err != nil {
			return nil, err
		}
		for _, m := range completionLinePattern.FindAllStringSubmatch(completions, -1) {
			queue = append(queue, append(slices.Clone(words), m[1]))
		}
	}
	if !slices.Contains(names, "command kith policy matrix -f") {
		return nil, errors.New("found no flags of nested commands: the layout of the help has changed")
	}
	return names, nil
}

func flagsInHelp(help string) []string {
	var all []string
	for _, m := range flagLinePattern.FindAllStringSubmatch(help, -1) {
		all = append(all, strings.Fields(m[1]+" "+m[2])...)
	}
	return all
}
