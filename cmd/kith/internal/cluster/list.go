package cluster

import (
	"context"
	"encoding/json"
	"fmt"

	"golang.org/x/sync/errgroup"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// clusterPolicies is the API group of ClusterNetworkPolicy.
const clusterPolicies = "/apis/policy.networking.k8s.io"

// Where the API server lists all pods and nodes.
const (
	PodsPath  = "/api/v1/pods"
	NodesPath = "/api/v1/nodes"
)

// ClusterPoliciesPath is where the API server lists ClusterNetworkPolicies; empty if the cluster has no such policies.
func (k *Client) ClusterPoliciesPath(ctx context.Context) (string, error) {
	var group metav1.APIGroup
	text, err := k.Get(ctx, clusterPolicies)
	switch {
	case apierrors.IsNotFound(err):
		return "", nil
	case err != nil:
		return "", err
	case json.Unmarshal(text, &group) != nil || group.PreferredVersion.GroupVersion == "":
		return "", fmt.Errorf("get %s: the answer is no API group", clusterPolicies)
	}
	return "/apis/" + group.PreferredVersion.GroupVersion + "/clusternetworkpolicies", nil
}

// Each gets what is at some paths, at the same time.
func (k *Client) Each(ctx context.Context, paths ...string) (map[string][]byte, error) {
	texts := make([][]byte, len(paths))
	group, ctx := errgroup.WithContext(ctx)
	for i, path := range paths {
		group.Go(func() (err error) { texts[i], err = k.Get(ctx, path); return err })
	}
	if err := group.Wait(); err != nil {
		return nil, err
	}
	all := map[string][]byte{}
	for i, path := range paths {
		all[path] = texts[i]
	}
	return all, nil
}

func (k *Client) Get(ctx context.Context, path string) ([]byte, error) {
	text, err := k.API.CoreV1().RESTClient().Get().AbsPath(path).SetHeader("Accept", "application/json").DoRaw(ctx)
	if err != nil {
		return nil, fmt.Errorf("get %s: %w", path, err)
	}
	return text, nil
}

// Where the API server lists what leads to pods.
const (
	ServicesPath = "/api/v1/services"
	SlicesPath   = "/apis/discovery.k8s.io/v1/endpointslices"
	rangesPath   = "/apis/networking.k8s.io/v1/servicecidrs"
)
