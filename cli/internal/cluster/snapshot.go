package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"github.com/kithnet/kith/internal/kube/apiendpoints"
)

// Snapshot contains the cluster's objects, each resource as a result of ListTrimmed. A list that was not read is nil.
type Snapshot struct {
	Namespaces, Nodes, Pods                 []byte
	NetworkPolicies, ClusterNetworkPolicies []byte
	Services, EndpointSlices, ServiceCIDRs  []byte
	// ClusterPolicyVersion is the API version in which the cluster serves ClusterNetworkPolicies, or "" if it does not.
	ClusterPolicyVersion string
	// APIServerSlice is the result of Client.APIServerSlice.
	APIServerSlice []byte
	// MissingPermissions describes each resource that the user may not read, with the missing permission.
	MissingPermissions []string
	// unreadResources has the resources that MissingPermissions describes. Decisions use this field, so that wording
	// cannot affect them.
	unreadResources []schema.GroupResource
	// agentConfig is a ConfigMap with the settings that affect verdicts. It is nil if they have their defaults.
	agentConfig []byte
}

// markUnread records that the snapshot lacks some or all objects of r.
func (s *Snapshot) markUnread(r Resource, description string) {
	s.unreadResources = append(s.unreadResources, r.GroupResource())
	s.MissingPermissions = append(s.MissingPermissions, description)
}

// Manifests returns the objects on which policies depend, as input for manifest.LiveSource.
func (s Snapshot) Manifests() io.Reader {
	return bytes.NewReader(bytes.Join([][]byte{s.Namespaces, s.Nodes, s.Pods, s.NetworkPolicies, s.ClusterNetworkPolicies, s.APIServerSlice, s.agentConfig}, []byte("\n")))
}

// Snapshot reads the objects on which policies depend.
//
// If fallback is empty, any request that RBAC forbids is an error. Otherwise, a resource that cannot be listed
// cluster-wide is read only from the fallback namespaces, or not at all, and Unchecked describes what is missing. The
// user must at least be able to read the pods and NetworkPolicies of those namespaces.
func (c *Client) Snapshot(ctx context.Context, fallback ...string) (Snapshot, error) {
	var s Snapshot
	err := c.readSnapshot(ctx, &s, fallback)
	return s, err
}

// SnapshotWithServices is like Snapshot, and also reads Services, EndpointSlices and ServiceCIDRs.
func (c *Client) SnapshotWithServices(ctx context.Context, fallback ...string) (Snapshot, error) {
	var s Snapshot
	err := c.readSnapshot(ctx, &s, fallback,
		snapshotList{Services, &s.Services, "Services in other namespaces", c.listInNamespaces},
		snapshotList{EndpointSlices, &s.EndpointSlices, "EndpointSlices in other namespaces", c.listInNamespaces})
	if err == nil {
		s.ServiceCIDRs, _ = c.List(ctx, ServiceCIDRs) // optional: older API servers have none
	}
	return s, err
}

// snapshotList describes how to read one resource into a Snapshot.
type snapshotList struct {
	resource Resource
	dest     *[]byte
	// unchecked describes what remains unknown if the cluster-wide list is forbidden. listFallback, if not nil, then
	// reads the objects of the fallback namespaces.
	unchecked    string
	listFallback func(context.Context, Resource, []string) ([]byte, error)
}

func (c *Client) readSnapshot(ctx context.Context, s *Snapshot, fallback []string, more ...snapshotList) error {
	fallback = slices.Compact(slices.Sorted(slices.Values(fallback)))
	parts := append([]snapshotList{
		{Pods, &s.Pods, "pods in other namespaces, whose IPs are treated as external", c.listInNamespaces},
		{NetworkPolicies, &s.NetworkPolicies, "NetworkPolicies in other namespaces", c.listInNamespaces},
		{Namespaces, &s.Namespaces, "labels of other namespaces", c.getNamespaces},
		{Nodes, &s.Nodes, "node IPs, labels and conditions", nil},
	}, more...)
	r, served, err := c.ServedClusterPolicies(ctx)
	if err != nil {
		return err
	}
	if served {
		s.ClusterPolicyVersion = r.Version
		parts = slices.Insert(parts, 0, snapshotList{r, &s.ClusterNetworkPolicies, "ClusterNetworkPolicies, which can override any verdict", nil})
	}
	notes, errs := make([]string, len(parts)), make([]error, len(parts))
	var group sync.WaitGroup
	for i, p := range parts {
		group.Go(func() {
			*p.dest, errs[i] = c.ListTrimmed(ctx, p.resource)
			if !apierrors.IsForbidden(errs[i]) || len(fallback) == 0 {
				return
			}
			notes[i], errs[i] = fmt.Sprintf("%s (%v)", p.unchecked, errs[i]), nil
			if p.listFallback != nil {
				*p.dest, errs[i] = p.listFallback(ctx, p.resource, fallback)
			}
		})
	}
	var sliceErr error
	s.APIServerSlice, sliceErr = c.APIServerSlice(ctx)
	group.Wait()
	errs = append(errs, sliceErr)
	for i, note := range notes {
		if note != "" {
			s.markUnread(parts[i].resource, note)
		}
	}
	for _, err := range errs {
		if err != nil && !apierrors.IsForbidden(err) {
			return err
		}
	}
	c.ReadAgentSettings(ctx, s, fallback)
	return errors.Join(errs...) // report all missing permissions at once
}

func (c *Client) listInNamespaces(ctx context.Context, r Resource, namespaces []string) ([]byte, error) {
	var all []Resource
	for _, namespace := range namespaces {
		all = append(all, r.In(namespace))
	}
	return c.ListTrimmed(ctx, all...)
}

// getNamespaces reads Namespaces one by one instead of listing them. The built-in roles view, edit and admin allow a
// user to get the namespace in which the role is bound.
func (c *Client) getNamespaces(ctx context.Context, r Resource, names []string) ([]byte, error) {
	var list jsonList
	for _, name := range names {
		u, err := c.Dynamic(r).Get(ctx, name, metav1.GetOptions{})
		if err == nil {
			err = list.add(u)
		}
		if err != nil && !apierrors.IsNotFound(err) {
			return nil, RequestError("get", r.In(name), err)
		}
	}
	return list.bytes(), nil
}

// APIServerSlice returns a list with the EndpointSlice default/kubernetes, or else with the Endpoints object of that
// name. It returns nil if neither exists or the user may not read it, because package manifest then assumes placeholder
// endpoints and reports that.
func (c *Client) APIServerSlice(ctx context.Context) ([]byte, error) {
	r := EndpointSlices.In(metav1.NamespaceDefault)
	u, err := c.Dynamic(r).Get(ctx, apiendpoints.Name, metav1.GetOptions{})
	if apierrors.IsNotFound(err) {
		r = NewResource("", "endpoints").In(metav1.NamespaceDefault)
		u, err = c.Dynamic(r).Get(ctx, apiendpoints.Name, metav1.GetOptions{})
	}
	switch {
	case apierrors.IsForbidden(err), apierrors.IsNotFound(err):
		return nil, nil
	case err != nil:
		return nil, RequestError("get", r, err)
	}
	var list jsonList
	err = list.add(u)
	return list.bytes(), err
}
