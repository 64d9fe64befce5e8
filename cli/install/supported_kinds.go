package install

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/kinds"
	"github.com/kithnet/kith/cli/internal/output"
	"github.com/kithnet/kith/cli/nodepod"
	"github.com/kithnet/kith/internal/nodetask"
)

// CheckKindsSupported returns an error if the agents would change to an image that ignores existing objects.
func (i Installer) CheckKindsSupported(ctx context.Context, image nodepod.Image) error {
	inUse, err := i.objectsByKind(ctx)
	if err != nil || len(inUse) == 0 {
		return err
	}
	supported, err := i.supportedKinds(ctx, image)
	if err != nil {
		return fmt.Errorf("find out which kinds the image %s supports: %w\nnothing was changed", image.Name, err)
	}
	var lines []string
	for _, kind := range slices.Sorted(maps.Keys(inUse)) {
		if !slices.Contains(supported, kind) {
			lines = append(lines, kind+" "+output.Abbreviate(inUse[kind]))
		}
	}
	if len(lines) == 0 {
		return nil
	}
	return fmt.Errorf("the image %s would not enforce these objects, so nothing was changed:\n  %s\n"+
		"use a newer image, or delete the objects first", image.Name, strings.Join(lines, "\n  "))
}

// objectsByKind returns the names of the objects that the agents enforce. It reads the kinds from the cluster's CRDs,
// which may be newer than this CLI.
func (i Installer) objectsByKind(ctx context.Context) (map[string][]string, error) {
	inUse := map[string][]string{}
	err := i.Each(ctx, cluster.NewResource("apiextensions.k8s.io", "customresourcedefinitions"), func(crd *unstructured.Unstructured) error {
		plural, isKiths := strings.CutSuffix(crd.GetName(), "."+kinds.Group)
		kind, _, _ := unstructured.NestedString(crd.Object, "spec", "names", "kind")
		versions, _, _ := unstructured.NestedStringSlice(crd.Object, "status", "storedVersions")
		// An image need not support TrafficHistory. A history protects nothing, and shows by itself that recording has
		// stopped.
		if !isKiths || kind == kinds.TrafficHistory || len(versions) == 0 {
			return nil
		}
		r := cluster.NewResource(kinds.Group, plural)
		r.Version = versions[len(versions)-1]
		names, err := i.Names(ctx, r)
		if len(names) > 0 {
			inUse[kind] = names
		}
		return ignoreNotFound(err)
	})
	return inUse, err
}

// supportedKinds runs an image on one node to find out which kinds it supports, because a tag does not reveal that.
func (i Installer) supportedKinds(ctx context.Context, image nodepod.Image) (supported []string, err error) {
	const maxAttempts = 3 // a node may be broken, or lack the image
	nodes, err := i.LinuxNodes(ctx)
	if err != nil {
		return nil, err
	}
	nodes = slices.DeleteFunc(nodes, func(n corev1.Node) bool { return !canRunPods(&n) })
	runner, err := nodepod.NewRunner(ctx, i.Client, image, i.StepTimeout, i.Out)
	if err != nil {
		return nil, err
	}
	err = errors.New("no node can run pods")
	for _, n := range nodes[:min(len(nodes), maxAttempts)] {
		if supported, err = queryKinds(ctx, runner, n.Name); err == nil {
			break
		}
		err = fmt.Errorf("node %s: %w", n.Name, err)
	}
	return supported, errors.Join(err, runner.DeletePods(ctx))
}

func queryKinds(ctx context.Context, runner *nodepod.Runner, node string) ([]string, error) {
	var d nodetask.AgentDescription
	_, err := runner.Run(ctx, node, nodetask.Describe, nodetask.Request{}, &d)
	return d.Kinds, err
}
