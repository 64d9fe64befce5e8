package scale

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

const (
	rowNodeWrites    rowTitle = "ClusterNetworkPolicy edit: Node writes"
	rowConditionTime rowTitle = "ClusterNetworkPolicy edit: s until the condition counts all real agents"

	clusterPolicyPath = "/apis/policy.networking.k8s.io/v1alpha2/clusternetworkpolicies/edited"
	clusterPolicyYAML = `{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: edited},
  spec: {tier: Baseline, priority: %d, subject: {namespaces: {matchLabels: {unused: unused}}}}}`
)

// measureClusterPolicyEdit counts how many agents update their Node after one ClusterNetworkPolicy edit. These updates
// matter at scale, because the API server sends each of them to every agent.
func (b *bench) measureClusterPolicyEdit(ctx context.Context) error {
	var versions [2][]string
	var elapsed time.Duration
	for i := range versions { // the first pass only creates the policy; the second is the measured edit
		start := time.Now()
		if err := b.editClusterPolicy(ctx, i, fmt.Sprintf("enforced on %d of %[1]d nodes", b.Agents)); err != nil {
			return err
		}
		elapsed = time.Since(start)
		if err := sleep(ctx, idleTime); err != nil {
			return err
		}
		for n := range b.Agents {
			node, err := b.client.CoreV1().Nodes().Get(ctx, nodeName(n), metav1.GetOptions{})
			if err != nil {
				return fmt.Errorf("get node: %w", err)
			}
			versions[i] = append(versions[i], node.ResourceVersion)
		}
	}
	written := slices.DeleteFunc(versions[1], func(version string) bool { return slices.Contains(versions[0], version) })
	b.results.add(rowNodeWrites, float64(len(written))/float64(b.Agents))
	b.results.add(rowConditionTime, elapsed.Seconds())
	return nil
}

// editClusterPolicy sets the policy's priority, and waits until a status condition for the new generation has the given
// message.
func (b *bench) editClusterPolicy(ctx context.Context, priority int, message string) error {
	api := b.client.Discovery().RESTClient()
	apply := api.Patch(types.ApplyYAMLPatchType).AbsPath(clusterPolicyPath).Param("fieldManager", "scale").Body(fmt.Appendf(nil, clusterPolicyYAML, priority))
	if _, err := apply.SetHeader("Accept", "application/json").DoRaw(ctx); err != nil {
		return fmt.Errorf("apply the ClusterNetworkPolicy: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	return poll(ctx, 100*time.Millisecond, func() error {
		var p struct {
			Metadata metav1.ObjectMeta
			Status   struct{ Conditions []metav1.Condition }
		}
		text, err := api.Get().AbsPath(clusterPolicyPath).SetHeader("Accept", "application/json").DoRaw(ctx)
		if err == nil {
			err = json.Unmarshal(text, &p)
		}
		if err == nil && !slices.ContainsFunc(p.Status.Conditions, func(c metav1.Condition) bool {
			return c.ObservedGeneration == p.Metadata.Generation && c.Message == message
		}) {
			err = fmt.Errorf("the conditions are %+v, want %q", p.Status.Conditions, message)
		}
		return err
	})
}
