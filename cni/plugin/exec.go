package plugin

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os/exec"
	"syscall"

	"github.com/containernetworking/cni/pkg/invoke"
	"github.com/containernetworking/cni/pkg/types"
	"github.com/containernetworking/cni/pkg/version"
)

// delegateExec runs delegate plugins so that they are killed when this process dies. A runtime that times out kills
// only this process and then sends DEL, so rules that a surviving delegate added later would leak.
type delegateExec struct {
	invoke.RawExec
	version.PluginDecoder
}

// ExecPlugin runs a plugin, and returns its standard output or the CNI error that it printed.
func (*delegateExec) ExecPlugin(ctx context.Context, path string, stdin []byte, environ []string) ([]byte, error) {
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, path)
	cmd.Env = environ
	cmd.Stdin = bytes.NewReader(stdin)
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	err := cmd.Run()
	if err == nil {
		return stdout.Bytes(), nil
	}
	var cniErr types.Error
	if json.Unmarshal(stdout.Bytes(), &cniErr) == nil && cniErr.Msg != "" {
		return nil, &cniErr
	}
	return nil, fmt.Errorf("run %s: %w: %s%s", path, err, stdout.Bytes(), stderr.Bytes())
}
