package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// rootTags make vet and staticcheck see all files of the root module.
const rootTags = "kernel,browser,e2e"

func runVet(ctx context.Context, r runner) error {
	return r.run(ctx, command{args: []string{"go", "vet", "-tags", rootTags, "./..."}})
}

// runLinters checks everything that runVet does not, except the main packages in e2e/upstream, for which it would have
// to analyze all of Kubernetes.
func runLinters(ctx context.Context, r runner) error {
	// These files belong to no module, and are built against the root module.
	simulatedPeers, err := filepath.Glob(filepath.Join(r.root, "e2e", "cmd", "simpeers", "*.go"))
	if err != nil {
		return err
	}
	commands := []command{
		{args: append([]string{"go", "vet"}, simulatedPeers...)},
		{dir: "tools", args: []string{"go", "vet", "./..."}},
		{dir: "deploy/test", args: []string{"go", "vet", "./..."}},
		{dir: "e2e", args: []string{"go", "vet", "-tags", "e2e", "./..."}},
		{args: goToolArgs(r, "staticcheck", "-tags", rootTags, "./...")},
		{args: goToolArgs(r, "staticcheck", simulatedPeers...)},
		{dir: "e2e", args: goToolArgs(r, "staticcheck", "-tags", "e2e", "./...")},
		{dir: "tools", args: goToolArgs(r, "staticcheck", "./...")},
		{dir: "deploy/test", args: goToolArgs(r, "staticcheck", "./...")},
	}
	for i := range commands {
		commands[i].env = []string{"GOMEMLIMIT=4GiB"} // staticcheck's heap is large
	}
	return errors.Join(checkGofmt(ctx, r), checkJavaScript(ctx, r), r.runAll(ctx, commands...))
}

// goToolArgs returns the command line that runs a tool at the version pinned in tools/go.mod.
func goToolArgs(r runner, name string, args ...string) []string {
	return append([]string{"go", "tool", "-modfile=" + filepath.Join(r.root, "tools", "go.mod"), name}, args...)
}

func checkGofmt(ctx context.Context, r runner) error {
	cmd := exec.CommandContext(ctx, "gofmt", "-l", ".")
	cmd.Dir = r.root
	out, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("gofmt: %w", err)
	}
	if len(out) > 0 {
		return fmt.Errorf("not formatted, run gofmt -w on: %s", strings.Join(strings.Fields(string(out)), " "))
	}
	return nil
}

const vulnDatabaseHost = "vuln.go.dev"

func runGovulncheck(ctx context.Context, r runner) error {
	dialer := net.Dialer{Timeout: 5 * time.Second}
	database, err := chooseVulnDatabase(ctx, dialer.DialContext)
	if err != nil {
		return err
	}
	// govulncheck does not read $GOVULNDB itself.
	return r.run(ctx, command{args: goToolArgs(r, "govulncheck", "-db", database, "./...")})
}

// chooseVulnDatabase returns the URL of the vulnerability database. With KITH_DOWNLOADS=off it makes no network
// request, and accepts only a local copy.
func chooseVulnDatabase(ctx context.Context, dial func(ctx context.Context, network, address string) (net.Conn, error)) (string, error) {
	database := os.Getenv("GOVULNDB")
	if os.Getenv("KITH_DOWNLOADS") == "off" && !strings.HasPrefix(database, "file://") {
		return "", cannotRunError{"KITH_DOWNLOADS=off, and $GOVULNDB is not the file:// URL of a local vulnerability database", true}
	}
	if database != "" {
		return database, nil
	}
	conn, err := dial(ctx, "tcp", net.JoinHostPort(vulnDatabaseHost, "443"))
	if err != nil {
		return "", cannotRunError{"the vulnerability database cannot be reached, and $GOVULNDB names no other: " + err.Error(), true}
	}
	_ = conn.Close()
	return "https://" + vulnDatabaseHost, nil
}
