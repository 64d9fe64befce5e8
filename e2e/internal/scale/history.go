package scale

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// historyPhase needs only the control plane, so the other setup is skipped if it is the only phase.
const historyPhase = "history"

// minHistoryNodes gives the simulation the three namespaces that its traffic pattern needs.
const minHistoryNodes = 6

const (
	rowHistoryWrites rowTitle = "Traffic history, whole cluster: writes per second"
	rowHistoryReads  rowTitle = "Traffic history, whole cluster: reads per second"
	rowHistorySize   rowTitle = "Traffic history: kB per object"
	rowHistoryMemory rowTitle = "Traffic history: heap MiB of the coordinator"
)

// measureHistory runs the agents' history recorder for every simulated node. It runs once, in its own namespaces.
func (b *bench) measureHistory(ctx context.Context) error {
	input, err := json.Marshal(map[string]any{"Nodes": max(b.Nodes, minHistoryNodes), "Host": b.config.Host, "Token": b.config.BearerToken, "CAFile": b.config.CAFile})
	if err != nil {
		return err
	}
	simulate := exec.CommandContext(ctx, filepath.Join(b.Bin, "simulate"))
	simulate.Stdin, simulate.Stderr = bytes.NewReader(input), os.Stderr
	output, err := simulate.Output()
	if err != nil {
		return fmt.Errorf("simulate the traffic history: %w", err)
	}
	var r struct{ WritesPerSecond, ReadsPerSecond, ObjectKB, CoordinatorMiB float64 }
	if err := json.Unmarshal(output, &r); err != nil {
		return fmt.Errorf("read the simulation's result: %w", err)
	}
	b.results.add(rowHistoryWrites, r.WritesPerSecond)
	b.results.add(rowHistoryReads, r.ReadsPerSecond)
	b.results.add(rowHistorySize, r.ObjectKB)
	b.results.add(rowHistoryMemory, r.CoordinatorMiB)
	return nil
}
