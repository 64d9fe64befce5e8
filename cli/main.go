// Package cli defines the commands and flags of kith.
package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"k8s.io/client-go/rest"
	"k8s.io/klog/v2"

	"github.com/kithnet/kith/cli/internal/interrupt"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/manifest"
	"github.com/kithnet/kith/internal/kube/apiendpoints"
	"github.com/kithnet/kith/internal/phrase"
)

// Exit codes. Code 1 means that the command ran and its result is negative: a node is not ready, or a comparison found
// differences. Code 2 means a usage error, or that the command could not run.
const (
	exitReady     = 0
	exitNotReady  = 1
	exitDifferent = 1
	exitUsage     = 2
)

// console holds the program's name, build and standard streams. Results go to out, and notes and errors to err.
type console struct {
	name     string
	build    Build
	out, err io.Writer
	in       io.Reader // nil if there is no input
}

// Main runs the command line and exits.
func Main(build Build) {
	ctx := interrupt.Handle(os.Stderr)
	// By default, client-go logs every closed connection to standard error, even if the CLI closed it on purpose.
	// Disable that logging: each command reports its own errors. The API server's warnings are still printed.
	klog.SetSlogLogger(slog.New(slog.DiscardHandler))
	c := console{name: programName(os.Args[0]), build: build, out: output.Sanitize(os.Stdout), err: output.Sanitize(os.Stderr), in: os.Stdin}
	rest.SetDefaultWarningHandler(apiendpoints.WarningFilter{Next: rest.NewWarningWriter(c.err, rest.WarningWriterOptions{Deduplicate: true})})
	ballast := heapBallast(os.Args[1:])
	code := c.run(ctx, os.Args[1:])
	runtime.KeepAlive(ballast)
	os.Exit(code)
}

// heapBallast returns unused memory for the policy commands, whose YAML parsing produces much garbage. Go collects
// whenever the heap has doubled, so the ballast makes collections rare while the heap is small. Its pages are never
// touched, and it raises the peak memory by about its size in garbage.
func heapBallast(args []string) []byte {
	if !slices.Contains(args, "policy") {
		return nil
	}
	return make([]byte, 64<<20)
}

// programName returns the name by which the user invokes this program. kubectl runs kubectl-kith as `kubectl kith`.
func programName(arg0 string) string {
	name := strings.TrimSuffix(filepath.Base(arg0), ".exe")
	if plugin, ok := strings.CutPrefix(name, "kubectl-"); ok {
		return "kubectl " + plugin
	}
	return name
}

// run runs a command and returns its exit code.
func (c console) run(ctx context.Context, args []string) int {
	root := c.rootCommand()
	root.SetArgs(append([]string{}, args...)) // with nil, cobra would read os.Args
	cmd, err := root.ExecuteContextC(ctx)
	return c.reportError(cmd, args, err)
}

// exitError makes a command exit with a specific code. Any other error exits with exitUsage. A nil cause means that the
// command has already printed its result.
type exitError struct {
	code  int
	cause error
}

func (e exitError) Error() string { return fmt.Sprintf("exit code %d: %v", e.code, e.cause) }

// reportError prints err, if there is one, and returns the exit code.
func (c console) reportError(cmd *cobra.Command, args []string, err error) int {
	code := exitUsage
	if withCode := (exitError{}); errors.As(err, &withCode) {
		code, err = withCode.code, withCode.cause
	} else if err == nil {
		return exitReady
	}
	var invalid *manifest.ValidationError
	switch {
	case err == nil:
	case errors.As(err, &invalid):
		// no prefix: each line starts with FILE:LINE, which editors and CI systems parse
		fmt.Fprintln(c.err, errorText(err, args))
	default:
		fmt.Fprintf(c.err, "%s: %s\n", cmd.CommandPath(), errorText(err, args))
	}
	if request, ok := errors.AsType[*url.Error](err); ok && request.Timeout() {
		fmt.Fprintln(c.err, "If the API server is slow, raise --request-timeout.")
	}
	return code
}

// errorText returns the message of err, in which the line breaks of a command-line argument are escaped. A file name
// therefore stays within its line.
func errorText(err error, args []string) string {
	text := err.Error()
	for _, arg := range args {
		// The message has a flag's value without the flag, and may have only the last element of a path.
		for part := range strings.FieldsFuncSeq(arg, func(r rune) bool { return r == '=' || r == '/' }) {
			if strings.TrimSpace(part) != "" {
				text = strings.ReplaceAll(text, part, phrase.OneLine(part))
			}
		}
	}
	return text
}
