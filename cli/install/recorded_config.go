package install

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"
	corev1 "k8s.io/api/core/v1"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/nodepod"
	"github.com/kithnet/kith/internal/config/configvalues"
	"github.com/kithnet/kith/internal/nodetask"
)

// RecordedConfig returns the configuration of a lost installation from the nodes' records. It returns "" if no node
// has a record.
func (i Installer) RecordedConfig(ctx context.Context, image nodepod.Image) (string, error) {
	nodes, err := i.LinuxNodes(ctx)
	if err != nil {
		return "", err
	}
	nodes = slices.DeleteFunc(nodes, func(n corev1.Node) bool { return !hasRunAgent(n) || !canRunPods(&n) })
	i.Printf("Reading the configuration of the earlier installation from the nodes.")
	runner, err := nodepod.NewRunner(ctx, i.Client, image, i.StepTimeout, i.Out)
	if err != nil {
		return "", err
	}
	records, errs := make([]string, len(nodes)), make([]error, len(nodes))
	var group errgroup.Group
	group.SetLimit(cluster.Concurrency)
	for j, n := range nodes {
		group.Go(func() error {
			records[j], errs[j] = readRecord(ctx, runner, n.Name)
			return nil
		})
	}
	_ = group.Wait() // the errors are in errs
	if err := runner.DeletePods(ctx); err != nil {
		return "", err
	}
	if cmp.Or(records...) != "" {
		return mergeRecords(records), nil
	}
	if err := cmp.Or(errs...); err != nil {
		return "", err
	}
	i.Printf("warning: no record of that configuration was found, so only encryptNodes is known. Pass other settings with --config.")
	return "", nil
}

func readRecord(ctx context.Context, runner *nodepod.Runner, node string) (string, error) {
	var d nodetask.AgentDescription
	_, err := runner.Run(ctx, node, nodetask.Describe, nodetask.Request{}, &d)
	if d.ConfigError != "" {
		err = errors.New(d.ConfigError)
	}
	if err != nil {
		return "", fmt.Errorf("read the earlier configuration on node %s: %w", node, err)
	}
	return d.Config, nil
}

// mergeRecords returns the configuration that most nodes have, plus the protected keys that only other nodes have.
// Nodes differ if a rollout was unfinished.
func mergeRecords(records []string) string {
	counts := map[string]int{}
	for _, text := range records {
		counts[text]++
	}
	delete(counts, "")
	merged := Values{}
	for rank, text := range slices.SortedFunc(maps.Keys(counts), func(a, b string) int { return cmp.Or(counts[b]-counts[a], cmp.Compare(a, b)) }) {
		values, _ := ParseValues(text) // agents record valid YAML
		for key, value := range values {
			if rank == 0 || configvalues.IsProtected(key) && (merged[key] == nil || isDefault(key, merged[key])) {
				merged[key] = value
			}
		}
	}
	maps.DeleteFunc(merged, isMigrationKey)
	return merged.String()
}

func isDefault(key string, value Value) bool {
	return configvalues.Format(value) == configvalues.Format(Defaults()[key])
}
