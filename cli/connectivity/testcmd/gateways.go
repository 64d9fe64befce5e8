package testcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/kithnet/kith/cli/connectivity"
	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/kinds"
	"github.com/kithnet/kith/cli/whycmd"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/phrase"
	"github.com/kithnet/kith/policy/egress"
	"github.com/kithnet/kith/policy/why"
)

// maxTraces and maxTracesPerObject limit the pods whose path to a gateway is traced.
const maxTraces, maxTracesPerObject = 20, 3

// checkGateways verifies that each node has a working gateway for each object. For some selected pods, it also traces
// a connection through the kernels of the pod's node and of the gateway. It sends nothing to the destinations.
func checkGateways(ctx context.Context, client *cluster.Client, nodes []string, r *connectivity.Result) error {
	objects, err := listGateways(ctx, client)
	if err != nil || len(objects) == 0 {
		return cmp.Or(err, errNoObjects)
	}
	reports, err := client.ExecReports(ctx, cluster.Automatic, nodes...)
	if err != nil {
		return err
	}
	samples, err := samplePods(ctx, client, objects, nodes)
	traced := 0
	for _, o := range objects {
		failures := gatewayFailures(o, reports)
		for _, pod := range samples[o.Name] {
			if to, ok := sampleDestination(o, pod); ok && traced < maxTraces && len(failures) == 0 {
				traced++
				failures = traceGateway(ctx, client, pod.Namespace+"/"+pod.Name, to)
			}
		}
		r.Failures = append(r.Failures, failures...)
	}
	r.Summary = fmt.Sprintf("%s available on %s; traced %s to a gateway", phrase.Count(len(objects), "object"), phrase.Count(len(reports), "node"), phrase.Count(traced, "pod"))
	return err
}

func listGateways(ctx context.Context, client *cluster.Client) (all []egress.EgressGateway, err error) {
	err = client.Each(ctx, cluster.KithResource(kinds.EgressGateway), func(u *unstructured.Unstructured) error {
		var stored struct {
			Spec egress.Spec `json:"spec"`
		}
		_ = runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, &stored) // Parse rejects an incomplete spec
		o := egress.Parse(stored.Spec)
		o.Name, o.Created = u.GetName(), u.GetCreationTimestamp().Time
		all = append(all, o)
		return nil
	})
	return egress.Resolve(all), err
}

func gatewayFailures(o egress.EgressGateway, reports []cluster.NodeStatus) (all []connectivity.Failure) {
	if !o.Accepted() {
		return []connectivity.Failure{{To: o.Name, Observed: "rejected: " + o.Message}}
	}
	for _, n := range reports {
		if n.Report == nil || !slices.ContainsFunc(n.Report.EgressGateways, func(g agentapi.EgressGateway) bool { return g.Name == o.Name && g.Available }) {
			all = append(all, connectivity.Failure{From: n.Node, To: o.Name, Observed: "the node reports no working gateway"})
		}
	}
	return all
}

// samplePods returns running pods that each object selects, by object name. They are on different nodes.
func samplePods(ctx context.Context, client *cluster.Client, objects []egress.EgressGateway, nodes []string) (map[string][]*corev1.Pod, error) {
	namespaces, samples := map[string]labels.Set{}, map[string][]*corev1.Pod{}
	err := cluster.EachItem(ctx, client.API.CoreV1().Namespaces().List, metav1.ListOptions{}, func(n *corev1.Namespace) error {
		namespaces[n.Name] = n.Labels
		return nil
	})
	if err != nil {
		return nil, cluster.RequestError("list", cluster.Namespaces, err)
	}
	err = cluster.EachItem(ctx, client.API.CoreV1().Pods("").List, metav1.ListOptions{FieldSelector: "status.phase=Running"}, func(p *corev1.Pod) error {
		for _, o := range objects {
			isNew := len(samples[o.Name]) < maxTracesPerObject && !slices.ContainsFunc(samples[o.Name], func(other *corev1.Pod) bool { return other.Spec.NodeName == p.Spec.NodeName })
			if isNew && !p.Spec.HostNetwork && p.DeletionTimestamp == nil && slices.Contains(nodes, p.Spec.NodeName) && o.Selects(namespaces[p.Namespace], labels.Set(p.Labels)) {
				samples[o.Name] = append(samples[o.Name], p.DeepCopy())
			}
		}
		return nil
	})
	return samples, cluster.RequestError("list", cluster.Pods, err)
}

// sampleDestination returns an endpoint in the object's destinations, in one of the pod's IP families. It prefers a
// conflict, because the pod's traffic to that may be dropped.
func sampleDestination(o egress.EgressGateway, pod *corev1.Pod) (netip.AddrPort, bool) {
	const httpsPort = 443
	candidates := []netip.Addr{netip.MustParseAddr("203.0.113.1"), netip.MustParseAddr("2001:db8::1")}
	for _, cidr := range slices.Concat(o.Destinations, o.Conflicts) {
		if candidates = append(candidates, cidr.Addr()); !cidr.IsSingleIP() {
			candidates[len(candidates)-1] = cidr.Addr().Next()
		}
	}
	if len(o.Conflicts) > 0 {
		slices.Reverse(candidates)
	}
	for _, addr := range candidates {
		if slices.ContainsFunc(o.Destinations, func(p netip.Prefix) bool { return p.Contains(addr) }) &&
			slices.ContainsFunc(pod.Status.PodIPs, func(ip corev1.PodIP) bool { return strings.Contains(ip.IP, ":") == addr.Is6() }) {
			return netip.AddrPortFrom(addr, httpsPort), true
		}
	}
	return netip.AddrPort{}, false
}

// traceGateway returns a failure if the gateway stops the connection. The pod's policies do not matter.
func traceGateway(ctx context.Context, client *cluster.Client, pod string, to netip.AddrPort) []connectivity.Failure {
	q, err := whycmd.Parse(pod, to.String(), "")
	var report whycmd.Report
	if err == nil {
		report, err = whycmd.Run(ctx, client, q)
	}
	failure := connectivity.Failure{From: pod, To: to.Addr().String()}
	switch i := slices.IndexFunc(report.Hops, func(s why.Hop) bool { return s.Kind == why.HopGateway }); {
	case errors.Is(err, why.ErrNotFound): // the pod has ended
	case err != nil:
		failure.Observed = err.Error()
	case i >= 0 && report.Hops[i].Verdict == why.Blocked && (report.AtHop == why.HopGateway || report.EgressGateway != nil && report.EgressGateway.Failure != ""):
		failure.Observed = strings.Join(append([]string{report.Hops[i].Summary}, report.Hops[i].Notes...), "; ")
	}
	if failure.Observed == "" {
		return nil
	}
	return []connectivity.Failure{failure}
}
