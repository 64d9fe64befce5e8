package cluster

import (
	"bytes"
	"context"
	"io"
)

// Snapshot contains the cluster's objects, each resource as a JSON list. A list that was not read is nil.
type Snapshot struct {
	Namespaces, Nodes, Pods                 []byte
	NetworkPolicies, ClusterNetworkPolicies []byte
	Services, EndpointSlices, ServiceCIDRs  []byte
}

// Manifests returns the objects on which policies depend, as input for manifest.Live.
func (s Snapshot) Manifests() io.Reader {
	return bytes.NewReader(bytes.Join([][]byte{s.Namespaces, s.Nodes, s.Pods, s.NetworkPolicies, s.ClusterNetworkPolicies}, []byte("\n")))
}

// Snapshot reads the objects on which policies depend.
func (k *Client) Snapshot(ctx context.Context) (Snapshot, error) {
	ctx, cancel := WithTimeout(ctx, k.Timeout)
	defer cancel()
	paths := []string{"/api/v1/namespaces", NodesPath, PodsPath, "/apis/networking.k8s.io/v1/networkpolicies"}
	path, err := k.ClusterPoliciesPath(ctx)
	if err != nil {
		return Snapshot{}, err
	}
	if path != "" {
		paths = append(paths, path)
	}
	l, err := k.Each(ctx, paths...)
	return Snapshot{Namespaces: l[paths[0]], Nodes: l[paths[1]], Pods: l[paths[2]], NetworkPolicies: l[paths[3]], ClusterNetworkPolicies: l[path]}, err
}

// SnapshotWithServices also reads Services, EndpointSlices and ServiceCIDRs.
func (k *Client) SnapshotWithServices(ctx context.Context) (Snapshot, error) {
	s, err := k.Snapshot(ctx)
	if err != nil {
		return s, err
	}
	ctx, cancel := WithTimeout(ctx, k.Timeout)
	defer cancel()
	l, err := k.Each(ctx, ServicesPath, SlicesPath)
	s.Services, s.EndpointSlices = l[ServicesPath], l[SlicesPath]
	s.ServiceCIDRs, _ = k.Get(ctx, rangesPath) // optional: older API servers have none
	return s, err
}
