package sysdump

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"sigs.k8s.io/yaml"

	"github.com/kithnet/kith/cli/internal/cluster"
	"github.com/kithnet/kith/cli/internal/kinds"
	"github.com/kithnet/kith/policy/flow"
)

// resourceDump describes a resource to collect, and lists the fields to keep. All other fields are dropped, because
// they may contain secrets.
type resourceDump struct {
	file       string
	resource   cluster.Resource
	keptFields []string
	// namePattern selects objects by name, in the syntax of flow.Glob. If it is empty, all objects are collected.
	namePattern string
	optional    bool // the resource is a CRD, which may be missing
}

func resourcesToDump(client *cluster.Client) []resourceDump {
	const admission = "admissionregistration.k8s.io"
	container := []string{"name", "image", "command", "args", "ports", "resources", "securityContext", "volumeMounts"}
	template := []string{"spec.updateStrategy", "spec.template.spec.nodeSelector", "spec.template.spec.affinity", "spec.template.spec.tolerations",
		"spec.template.spec.hostNetwork", "spec.template.spec.priorityClassName", "status"}
	for _, field := range container {
		template = append(template, "spec.template.spec.containers."+field, "spec.template.spec.initContainers."+field)
	}
	var enforced []resourceDump
	for _, kind := range kinds.Enforced() {
		enforced = append(enforced, resourceDump{
			file: "cluster/" + kind.Resource(), resource: cluster.KithResource(kind.Name), keptFields: []string{"spec", "status"}, optional: true,
		})
	}
	return slices.Concat([]resourceDump{
		{file: "cluster/namespaces", resource: cluster.Namespaces, keptFields: []string{"status.phase"}},
		{file: "cluster/nodes", resource: cluster.Nodes, keptFields: []string{"spec.podCIDR", "spec.podCIDRs", "spec.taints", "spec.unschedulable",
			"status.addresses", "status.conditions", "status.nodeInfo", "status.capacity"}},
		{file: "cluster/pods", resource: cluster.Pods, keptFields: []string{"spec.nodeName", "spec.hostNetwork", "spec.containers.name", "spec.containers.ports",
			"spec.initContainers.name", "spec.initContainers.ports", "spec.initContainers.restartPolicy", "status.phase", "status.reason", "status.podIP", "status.podIPs", "status.hostIP",
			"status.startTime", "status.conditions.type", "status.conditions.status", "status.conditions.reason"}},
		{file: "cluster/networkpolicies", resource: cluster.NetworkPolicies, keptFields: []string{"spec"}},
		{file: "cluster/services", resource: cluster.Services, keptFields: []string{"spec.type", "spec.clusterIP", "spec.clusterIPs", "spec.ports", "spec.selector",
			"spec.externalIPs", "spec.externalName", "spec.ipFamilies", "spec.internalTrafficPolicy", "spec.externalTrafficPolicy",
			"spec.publishNotReadyAddresses", "spec.sessionAffinity", "status.loadBalancer"}},
		{file: "cluster/endpointslices", resource: cluster.EndpointSlices, keptFields: []string{"addressType", "endpoints", "ports"}},
	}, enforced, []resourceDump{
		{file: "kith/configmap", resource: cluster.NewResource("", "configmaps").In(client.Namespace), keptFields: []string{"data"}, namePattern: "kith"},
		{file: "kith/daemonset", resource: cluster.DaemonSets.In(client.Namespace), keptFields: template, namePattern: cluster.DaemonSetName},
		{file: "kith/daemonset-wireguard", resource: cluster.DaemonSets.In(client.Namespace), keptFields: template, namePattern: standbyDaemonSet},
		{file: "kith/pods", resource: cluster.Pods.In(client.Namespace), keptFields: []string{"spec.nodeName", "status"}, namePattern: "kith-*"},
		{file: "kith/events", resource: cluster.NewResource("", "events").In(client.Namespace), keptFields: []string{"involvedObject", "reason", "message", "type", "count", "firstTimestamp", "lastTimestamp", "eventTime"}},
		{file: "kith/admissionpolicies", resource: cluster.NewResource(admission, "validatingadmissionpolicies"), keptFields: []string{"spec", "status"}, namePattern: "kith-*"},
		{file: "kith/admissionpolicybindings", resource: cluster.NewResource(admission, "validatingadmissionpolicybindings"), keptFields: []string{"spec"}, namePattern: "kith-*"},
	})
}

// dumpObjects adds the API objects that affect Kith's behavior to the archive.
func dumpObjects(ctx context.Context, client *cluster.Client, a *Archive) {
	all := resourcesToDump(client)
	if r, served, err := client.ServedClusterPolicies(ctx); err != nil {
		a.noteMissing("cluster/clusternetworkpolicies", err)
	} else if served {
		all = append(all, resourceDump{file: "cluster/clusternetworkpolicies", resource: r, keptFields: []string{"spec", "status"}})
	}
	var group errgroup.Group
	for _, l := range all {
		group.Go(func() error {
			text, err := client.List(ctx, l.resource)
			if l.optional && apierrors.IsNotFound(err) {
				return nil
			}
			if err == nil {
				text, err = l.redact(text)
			}
			if err != nil {
				a.noteMissing(l.file, err)
				return nil
			}
			a.addFile(l.file+".yaml", text)
			return nil
		})
	}
	_ = group.Wait() // the goroutines always return nil
}

// redact converts a JSON list to YAML, keeping only the selected objects, the allowed fields and Kith's own
// annotations.
func (d resourceDump) redact(text []byte) ([]byte, error) {
	var list struct {
		APIVersion string           `json:"apiVersion"`
		Kind       string           `json:"kind"`
		Items      []map[string]any `json:"items"`
	}
	if err := json.Unmarshal(text, &list); err != nil {
		return nil, fmt.Errorf("decode the API response: %w", err)
	}
	wanted := fieldTree{}
	for _, field := range append([]string{"apiVersion", "kind", "metadata.name", "metadata.namespace", "metadata.uid", "metadata.labels", "metadata.generation",
		"metadata.creationTimestamp", "metadata.deletionTimestamp", "metadata.ownerReferences", "metadata.annotations"}, d.keptFields...) {
		wanted.add(strings.Split(field, "."))
	}
	items, matches := []any{}, flow.Glob(cmp.Or(d.namePattern, "*"))
	for _, item := range list.Items {
		metadata, _ := item["metadata"].(map[string]any)
		if name, _ := metadata["name"].(string); !matches(name) {
			continue
		}
		if notes, ok := metadata["annotations"].(map[string]any); ok {
			maps.DeleteFunc(notes, func(name string, _ any) bool { return !strings.HasPrefix(name, "kith.network/") })
		}
		items = append(items, wanted.prune(item))
	}
	return yaml.Marshal(map[string]any{"apiVersion": list.APIVersion, "kind": list.Kind, "items": items})
}

// fieldTree is a set of field paths. A leaf selects its field with all subfields.
type fieldTree map[string]fieldTree

func (t fieldTree) add(path []string) {
	if len(path) == 0 {
		return
	}
	if t[path[0]] == nil {
		t[path[0]] = fieldTree{}
	}
	t[path[0]].add(path[1:])
}

// prune returns value with only the fields that t selects.
func (t fieldTree) prune(value any) any {
	if len(t) == 0 {
		return value
	}
	switch value := value.(type) {
	case []any:
		for i := range value {
			value[i] = t.prune(value[i])
		}
		return value
	case map[string]any:
		out := map[string]any{}
		for name, below := range t {
			if v, ok := value[name]; ok {
				out[name] = below.prune(v)
			}
		}
		return out
	}
	return nil // t selects subfields, but the value is a scalar
}
