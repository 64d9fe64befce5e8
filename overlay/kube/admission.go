package kube

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/overlay"
)

// AdmissionCheck verifies that admission control restricts each agent to its own Node, because all trust in the mesh
// depends on that restriction. It tries to annotate another Node in a dry run, which must be denied. A dry run cannot
// test the restrictions on other clients, so it also compares the installed admission policies with the policies that
// Kith ships.
type AdmissionCheck struct {
	nodes           *Nodes
	shippedPolicies []admissionPolicy
	graceEnd        time.Time // see admissionGrace

	mu             sync.Mutex
	dryRunProblem  string   // set if the dry run was allowed
	policyProblems []string // installed policies that are missing or weaker than the shipped ones
}

const (
	admissionCheckInterval = time.Hour
	// admissionGrace is the time after the start in which a failed check is repeated instead of reported. An agent can
	// start before the policies of a new installation take effect: Helm creates them after the DaemonSet, and the API
	// server loads them asynchronously.
	admissionGrace = 15 * time.Second
	// While there is a problem, the checks repeat sooner, so that a correction clears it. The interval grows with the
	// cluster, because every agent sends the same requests.
	minRecheckInterval, recheckIntervalPerNode = 30 * time.Second, 500 * time.Millisecond

	unrestrictedAgentsProblem = "the API server does not restrict agents to their own Node: any node can impersonate any other. " +
		"It needs the ValidatingAdmissionPolicy kith-node of Kith's manifest, and Kubernetes 1.30 or newer"
	// dryRunAnnotationPatch is sent only as a dry run. Nothing reads the annotation, so the patch would be harmless
	// even if it were stored.
	dryRunAnnotationPatch = `{"metadata":{"annotations":{"kith.network/admission-check":"1"}}}`
)

// NewAdmissionCheck returns a check that does nothing until Run is called. shipped contains the expected admission
// policies and their bindings as YAML documents.
func NewAdmissionCheck(nodes *Nodes, shipped string) (*AdmissionCheck, error) {
	policies, err := parseAdmissionPolicies(shipped)
	if err != nil {
		return nil, err
	}
	return &AdmissionCheck{nodes: nodes, shippedPolicies: policies}, nil
}

// Problems returns the problems found by the latest completed checks.
func (c *AdmissionCheck) Problems() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.dryRunProblem == "" {
		return slices.Clone(c.policyProblems)
	}
	return append([]string{c.dryRunProblem}, c.policyProblems...)
}

// Run checks at startup and then hourly, until ctx is canceled.
func (c *AdmissionCheck) Run(ctx context.Context) error {
	c.graceEnd = time.Now().Add(admissionGrace)
	var wg sync.WaitGroup
	wg.Go(func() { c.runPeriodically(ctx, c.comparePolicies) })
	wg.Go(func() {
		if c.nodes.WaitSynced(ctx) == nil {
			c.runPeriodically(ctx, c.tryAnnotateOtherNode)
		}
	})
	wg.Wait()
	return nil
}

// runPeriodically calls check every hour, and sooner after an error or while there is a problem.
func (c *AdmissionCheck) runPeriodically(ctx context.Context, check func(context.Context) error) {
	for {
		wait := admissionCheckInterval
		if err := check(ctx); err != nil {
			wait = task.DefaultMaxDelay
			c.nodes.log.Debug("failed to check the admission policies", "error", err)
		} else if len(c.Problems()) > 0 {
			wait = max(minRecheckInterval, time.Duration(len(c.nodes.List()))*recheckIntervalPerNode)
		}
		if !task.Sleep(ctx, wait) {
			return
		}
	}
}

// comparePolicies compares the installed admission policies with the shipped ones. On error it keeps the previous
// result.
func (c *AdmissionCheck) comparePolicies(ctx context.Context) error {
	inGrace := time.Now().Before(c.graceEnd)
	var weak []string
	for _, want := range c.shippedPolicies {
		problem, err := want.checkInstalled(ctx, c.nodes.client)
		if err != nil {
			return err
		}
		if problem != "" && inGrace {
			return fmt.Errorf("admission policy %s may not be applied yet", want.policy.Name)
		}
		if problem != "" {
			weak = append(weak, problem)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(weak) > 0 && !slices.Equal(weak, c.policyProblems) {
		c.nodes.log.Error("admission policies are missing or weakened", "problems", weak)
	}
	c.policyProblems = weak
	return nil
}

// tryAnnotateOtherNode tries to annotate another Node in a dry run, and records a problem if that is allowed. On error
// it keeps the previous result.
func (c *AdmissionCheck) tryAnnotateOtherNode(ctx context.Context) error {
	nodes := c.nodes.List()
	i := slices.IndexFunc(nodes, func(n overlay.Node) bool { return n.Name != c.nodes.self })
	if i < 0 {
		return errors.New("there is no other Node yet that could be annotated")
	}
	inGrace := time.Now().Before(c.graceEnd)
	_, err := c.nodes.client.CoreV1().Nodes().Patch(ctx, nodes[i].Name, types.MergePatchType, []byte(dryRunAnnotationPatch),
		metav1.PatchOptions{DryRun: []string{metav1.DryRunAll}})
	problem := ""
	switch {
	case err == nil && inGrace:
		return errors.New("the API server may not have loaded the admission policies yet")
	case err == nil:
		problem = unrestrictedAgentsProblem
	case !apierrors.IsForbidden(err):
		return fmt.Errorf("try to annotate node %s: %w", nodes[i].Name, err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if problem != "" && c.dryRunProblem == "" {
		c.nodes.log.Error("admission control lets agents modify other Nodes", "problem", problem)
	}
	c.dryRunProblem = problem
	return nil
}
