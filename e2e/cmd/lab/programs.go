package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/kithnet/kith/e2e/artifacts"
	"github.com/kithnet/kith/e2e/cluster"
)

// The values of the flag -programs.
const (
	pinnedPrograms = "pinned"
	demoPrograms   = "demo"
)

// clusterSet builds or downloads the programs and images that the flags select.
func (l labCLI) clusterSet(ctx context.Context) (artifacts.Set, error) {
	if err := validatePrograms(l.programs, l.spec); err != nil {
		return artifacts.Set{}, err
	}
	if l.programs == demoPrograms {
		set, _, err := l.builder.DemoSet(ctx)
		return set, err
	}
	return l.builder.VariantSet(ctx, artifacts.Tests, l.spec.Variant)
}

// validatePrograms refuses a cluster that the selected programs cannot run.
func validatePrograms(programs string, spec cluster.Spec) error {
	switch {
	case programs == pinnedPrograms:
		return nil
	case programs != demoPrograms:
		return fmt.Errorf("programs %q: want %s or %s", programs, pinnedPrograms, demoPrograms)
	case spec.Variant != artifacts.Variant{Datastore: artifacts.Etcd}:
		return errors.New("the demo's programs have one Kubernetes release and etcd: omit -kubernetes and -datastore")
	case spec.CNI == cluster.None:
		return errors.New("the demo's programs lack the reference CNI plugins: use -cni kith")
	case spec.Profile != "":
		return errors.New("a profile needs the pinned programs")
	}
	return nil
}
