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

	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/task"
)

// AdmissionCheck tries, without effect, what the admission policy must refuse: to annotate another Node. All trust in
// the mesh rests on that refusal. What it cannot try, since it concerns others than agents, it compares with what is shipped.
type AdmissionCheck struct {
	nodes   *Nodes
	shipped []admission

	mu      sync.Mutex
	problem string   // with what was tried
	weak    []string // problems with what was compared
}

const (
	admissionEvery = time.Hour
	unguarded      = "the API server does not restrict agents to their own Node: any node can impersonate any other. " +
		"It needs the ValidatingAdmissionPolicy kith-node of Kith's manifest, and Kubernetes 1.30 or newer"
	// A dry run changes nothing; were it to, nobody would read this.
	admissionPatch = `{"metadata":{"annotations":{"kith.network/admission-check":"1"}}}`
)

// NewAdmissionCheck prepares the check; Run does it. shipped are the policies and their bindings, as YAML documents.
func NewAdmissionCheck(nodes *Nodes, shipped string) (*AdmissionCheck, error) {
	policies, err := parseAdmissions(shipped)
	if err != nil {
		return nil, err
	}
	return &AdmissionCheck{nodes: nodes, shipped: policies}, nil
}

// Problems says what is wrong, as far as is known.
func (c *AdmissionCheck) Problems() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.problem == "" {
		return slices.Clone(c.weak)
	}
	return append([]string{c.problem}, c.weak...)
}

// Run checks now and then, until ctx ends.
func (c *AdmissionCheck) Run(ctx context.Context) error {
	var both sync.WaitGroup
	both.Go(func() { c.repeat(ctx, c.compare) })
	both.Go(func() {
		if c.nodes.WaitSynced(ctx) == nil {
			c.repeat(ctx, c.annotateAnother)
		}
	})
	both.Wait()
	return nil
}

// repeat checks every hour, and again soon where there was no answer.
func (c *AdmissionCheck) repeat(ctx context.Context, check func(context.Context) error) {
	for {
		wait := admissionEvery
		if err := check(ctx); err != nil {
			wait = task.LastPause
			c.nodes.log.Debug("failed to check the admission policies", "error", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(wait):
		}
	}
}

// compare compares the policies that the API server has with those that are shipped. Without an answer, what was known stays.
func (c *AdmissionCheck) compare(ctx context.Context) error {
	var weak []string
	for _, want := range c.shipped {
		problem, err := want.problem(ctx, c.nodes.client)
		if err != nil {
			return err
		}
		if problem != "" {
			weak = append(weak, problem)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(weak) > 0 && !slices.Equal(weak, c.weak) {
		c.nodes.log.Error("admission policies are missing or weakened", "problems", weak)
	}
	c.weak = weak
	return nil
}

// annotateAnother tries to annotate any Node but this one's. Without an answer, what was known stays.
func (c *AdmissionCheck) annotateAnother(ctx context.Context) error {
	nodes := c.nodes.List()
	i := slices.IndexFunc(nodes, func(n overlay.Node) bool { return n.Name != c.nodes.self })
	if i < 0 {
		return errors.New("there is no other Node yet that could be annotated")
	}
	_, err := c.nodes.client.CoreV1().Nodes().Patch(ctx, nodes[i].Name, types.MergePatchType, []byte(admissionPatch),
		metav1.PatchOptions{DryRun: []string{metav1.DryRunAll}})
	problem := ""
	switch {
	case err == nil:
		problem = unguarded
		c.nodes.log.Error("admission control lets agents modify other Nodes", "problem", problem)
	case !apierrors.IsForbidden(err):
		return fmt.Errorf("try to annotate node %s: %w", nodes[i].Name, err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.problem = problem
	return nil
}
