package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
)

// roads are the ways between two pods that BenchmarkWay compares with a node without Kith.
var roads = [...]struct{ name, text string }{
	{"free", "Without policies"},
	{"isolated", "With policies"},
	{"evaluated", "With policies, fast path off"},
}

// crossings are what BenchmarkWay has cross them.
var crossings = [...]struct{ name, text string }{
	{"echo", "UDP round trip"}, {"stream", "TCP stream"}, {"connect", "New connection"},
}

// inGuest begins what the emulated machine prints.
const inGuest = "guest"

var ratio = regexp.MustCompile(`([\d.]+) (\w+-\w+)-ratio`)

// ways is the table of BenchmarkWay's numbers, with those of each machine that ran it.
func ways(text string) string {
	var b strings.Builder
	for section := range strings.SplitSeq(text, "=== ") {
		machine := "Host"
		if strings.HasPrefix(section, inGuest) {
			machine = "Debian kernel in QEMU"
		}
		found := map[string]string{}
		for _, m := range ratio.FindAllStringSubmatch(section, -1) {
			found[m[2]] = m[1]
		}
		for _, r := range roads {
			if found[r.name+"-echo"] == "" {
				continue
			}
			fmt.Fprintf(&b, "| %s | %s |", machine, r.text)
			for _, c := range crossings {
				f, _ := strconv.ParseFloat(found[r.name+"-"+c.name], 64)
				fmt.Fprintf(&b, " %.2f |", f)
			}
			b.WriteString("\n")
		}
	}
	if b.Len() == 0 {
		return ""
	}
	head, line := "| Machine | Pods |", "| --- | --- |"
	for _, c := range crossings {
		head, line = head+" "+c.text+" |", line+" ---: |"
	}
	return head + "\n" + line + "\n" + b.String()
}

// measureWay runs BenchmarkWay on this machine's kernel, and then on Debian's.
func measureWay(ctx context.Context, root string, out io.Writer) error {
	dir, err := os.MkdirTemp("", "kith-curves-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	program := filepath.Join(dir, "way")
	run := func(args ...string) error {
		cmd := exec.CommandContext(ctx, args[0], args[1:]...)
		cmd.Dir, cmd.Stdout, cmd.Stderr = root, io.MultiWriter(out, os.Stdout), os.Stderr
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("%s: %w", strings.Join(args, " "), err)
		}
		return nil
	}
	bench := func(times string) []string {
		return []string{"-test.run=^$", "-test.bench=^BenchmarkWay$", "-test.benchtime=" + times}
	}
	fmt.Fprintf(out, "=== here\n")
	if err := run("go", "test", "-c", "-tags", "kernel", "-o", program, "./policy/nft"); err != nil {
		return err
	}
	if err := run(append([]string{program}, bench("1000x")...)...); err != nil {
		return err
	}
	fmt.Fprintf(out, "=== %s\n", inGuest)
	// The guest is an amd64, and has no libraries.
	if err := run("env", "CGO_ENABLED=0", "GOARCH=amd64", "go", "test", "-c", "-tags", "kernel", "-o", program, "./policy/nft"); err != nil {
		return err
	}
	return run(append([]string{"go", "-C", "e2e", "run", "./cmd/guest", "-timeout", "30m", program}, bench("50x")...)...)
}
