// Command kith tells a person what Kith does in a cluster. As kubectl-kith in the PATH it is also `kubectl kith`.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"

	"github.com/kithnet/kith/cmd/kith/internal/output"
	"github.com/kithnet/kith/cmd/kith/manifest"
)

// version is set when a release is built.
var version = "development"

// The exit codes.
const (
	exitReady     = 0
	exitNotReady  = 1
	exitDifferent = 1
	exitUsage     = 2
)

// console is where a command writes: what was asked for, and what else there is to say.
type console struct {
	name     string
	out, err io.Writer
	in       io.Reader // nil: nothing is read
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	// The API's libraries log to standard error that a connection ended, also where it is us who end it: a command returns its errors.
	utilruntime.ErrorHandlers = nil
	c := console{name: programName(os.Args[0]), out: output.Plain(os.Stdout), err: output.Plain(os.Stderr), in: os.Stdin}
	os.Exit(c.run(ctx, os.Args[1:]))
}

// programName is how the user calls this program: kubectl runs kubectl-kith as `kubectl kith`.
func programName(arg0 string) string {
	name := strings.TrimSuffix(filepath.Base(arg0), ".exe")
	if plugin, ok := strings.CutPrefix(name, "kubectl-"); ok {
		return "kubectl " + plugin
	}
	return name
}

// run runs a command and returns its exit code.
func (c console) run(ctx context.Context, args []string) int {
	root := c.root()
	root.SetArgs(legacyArgs(root, args))
	cmd, err := root.ExecuteContextC(ctx)
	return c.end(cmd, err)
}

// exit is an error that ends a command with a code of its own; all others end it with exitUsage. Without a cause, the
// command has said everything.
type exit struct {
	code  int
	cause error
}

func (e exit) Error() string { return fmt.Sprintf("exit code %d: %v", e.code, e.cause) }

// end says why a command failed, if it did, and returns the exit code.
func (c console) end(cmd *cobra.Command, err error) int {
	code := exitUsage
	if ended := (exit{}); errors.As(err, &ended) {
		code, err = ended.code, ended.cause
	} else if err == nil {
		return exitReady
	}
	var mistake *manifest.Mistake
	switch {
	case err == nil:
	case errors.As(err, &mistake):
		fmt.Fprintln(c.err, err) // each line begins with file and line, as editors and CI like it
	default:
		fmt.Fprintf(c.err, "%s: %v\n", cmd.CommandPath(), err)
	}
	return code
}
