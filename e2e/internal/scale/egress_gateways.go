package scale

import (
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

const (
	rowGatewayHeap rowTitle = "100 EgressGateways: added live heap MiB"
	rowGatewayRSS  rowTitle = "100 EgressGateways: added RSS MiB, after creating them"
	// A starting agent returns its garbage to the OS, so this row does not depend on the timing of collections.
	rowGatewayStartRSS rowTitle = "100 EgressGateways: added RSS MiB, after a restart"

	gatewayCount = 100
	gatewaysPath = "/apis/kith.network/v1alpha1/egressgateways"
	gatewayYAML  = `{apiVersion: kith.network/v1alpha1, kind: EgressGateway, metadata: {name: gateway-%[1]d},
  spec: {subject: {pods: {namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: %[2]s}}, podSelector: {matchLabels: {app.kubernetes.io/name: %[3]s}}}},
    destinations: [198.18.%[1]d.0/25, 198.19.%[1]d.0/25], nodes: [%[4]s], addresses: [%[5]s]}}`
)

var heapAllocLine = regexp.MustCompile(`(?m)^# HeapAlloc = (\d+)$`)

// measureEgressGateways records how much the first agent's memory grows with 100 objects that all select its pods. It
// measures only once, because a second round would reuse the memory of the first.
func (b *bench) measureEgressGateways(ctx context.Context) error {
	if b.gatewaysMeasured {
		return nil
	}
	b.gatewaysMeasured = true
	heapBefore, rssBefore, err := b.agents[0].memoryAfterRestartMiB(ctx)
	if err != nil {
		return err
	}
	api, gateway := b.client.Discovery().RESTClient(), b.Agents-1
	for i := range gatewayCount {
		w := b.workloadAt(0, i%max(1, int(b.Pods)))
		body := fmt.Appendf(nil, gatewayYAML, i, w.namespace, w.app, nodeName(gateway), b.nodeIP(gateway))
		apply := api.Patch(types.ApplyYAMLPatchType).AbsPath(gatewaysPath, fmt.Sprint("gateway-", i)).Param("fieldManager", "scale")
		if _, err := apply.Body(body).SetHeader("Accept", "application/json").DoRaw(ctx); err != nil {
			return fmt.Errorf("apply an EgressGateway: %w", err)
		}
	}
	limited, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	if err := poll(limited, time.Second, func() error { return b.verifyGatewaysAvailable(limited) }); err != nil {
		return err
	}
	heap, rss, err := b.agents[0].settledMemoryMiB(ctx)
	if err != nil {
		return err
	}
	b.results.add(rowGatewayHeap, heap-heapBefore)
	b.results.add(rowGatewayRSS, rss-rssBefore)
	if _, rss, err = b.agents[0].memoryAfterRestartMiB(ctx); err != nil {
		return err
	}
	b.results.add(rowGatewayStartRSS, rss-rssBefore)
	if _, err := api.Delete().AbsPath(gatewaysPath).SetHeader("Accept", "application/json").DoRaw(ctx); err != nil {
		return fmt.Errorf("delete the EgressGateways: %w", err)
	}
	return nil
}

func (b *bench) verifyGatewaysAvailable(ctx context.Context) error {
	var list struct {
		Items []struct {
			Metadata metav1.ObjectMeta
			Status   struct{ Conditions []metav1.Condition }
		}
	}
	text, err := b.client.Discovery().RESTClient().Get().AbsPath(gatewaysPath).SetHeader("Accept", "application/json").DoRaw(ctx)
	if err == nil {
		err = json.Unmarshal(text, &list)
	}
	for _, o := range list.Items {
		if !slices.ContainsFunc(o.Status.Conditions, func(c metav1.Condition) bool { return c.Type == "Available" && c.Status == metav1.ConditionTrue }) {
			return fmt.Errorf("EgressGateway %s is not available: %+v", o.Metadata.Name, o.Status.Conditions)
		}
	}
	return err
}

func (a *agent) memoryAfterRestartMiB(ctx context.Context) (heap, rss float64, err error) {
	if err := a.stop(); err != nil {
		return 0, 0, fmt.Errorf("stop the agent: %w", err)
	}
	if err := a.run(ctx); err != nil {
		return 0, 0, err
	}
	return a.settledMemoryMiB(ctx)
}

// settledMemoryMiB waits for the agent to settle, and returns its live heap after a collection, and its RSS.
func (a *agent) settledMemoryMiB(ctx context.Context) (heap, rss float64, err error) {
	if err := sleep(ctx, idleTime); err != nil {
		return 0, 0, err
	}
	if rss, err = a.memoryMiB("VmRSS"); err != nil {
		return 0, 0, err
	}
	var profile []byte
	for range 2 { // the second collection empties the sync.Pools
		if profile, err = a.getHealthPath(ctx, "/debug/pprof/heap?gc=1&debug=1"); err != nil {
			return 0, 0, err
		}
	}
	match := heapAllocLine.FindSubmatch(profile)
	if match == nil {
		return 0, 0, fmt.Errorf("the heap profile of %d bytes has no HeapAlloc line", len(profile))
	}
	heap, err = strconv.ParseFloat(string(match[1]), 64)
	return heap / (1 << 20), rss, err
}
