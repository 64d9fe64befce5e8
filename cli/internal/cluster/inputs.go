package cluster

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/metadata"
	"k8s.io/client-go/rest"

	"github.com/kithnet/kith/cli/internal/kinds"
	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/task"
)

const (
	// catchUpTimeout is how long a node that is behind the API server is queried again.
	catchUpTimeout    = 5 * time.Second
	firstCatchUpDelay = 200 * time.Millisecond
)

// Comparison is the result of comparing the objects that the nodes have applied with those of the API server.
type Comparison struct {
	// Behind lists, by node, the resources of which the node lacks the current objects.
	Behind map[string][]string
	// Errors has the error of each resource that could not be compared.
	Errors map[string]error
}

// digestHistory holds the digests that one resource has had. apiwatch.History implements it.
type digestHistory interface {
	Contains(digest string) (bool, error)
}

// unreadHistory is the history of a resource that could not be listed.
type unreadHistory struct{ err error }

// Contains returns the error of the list.
func (h unreadHistory) Contains(string) (bool, error) { return false, h.err }

// ComparedReports is like Reports, and also checks that each ready node has applied all changes that the API server had
// when it was called. That takes one list of metadata and one watch per resource, whatever the number of nodes.
func (c *Client) ComparedReports(ctx context.Context, detail ReportDetail, only ...string) ([]NodeStatus, Comparison, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	histories, err := c.recordInputs(ctx)
	if err != nil {
		return nil, Comparison{}, err
	}
	nodes, err := c.Reports(ctx, detail, only...)
	if err != nil {
		return nil, Comparison{}, err
	}
	return nodes, awaitInputs(ctx, histories, nodes, func(behind []string) ([]NodeStatus, error) {
		return c.Reports(ctx, detail.forAgents(len(nodes)), behind...)
	}), nil
}

// recordInputs starts a history of each resource that the agents compile rules from. It omits a resource whose CRD is
// missing, because the agents report a missing CRD themselves.
func (c *Client) recordInputs(ctx context.Context) (map[string]digestHistory, error) {
	config := rest.CopyConfig(c.config)
	config.Timeout = 0 // the watches must outlast the queries of all agents
	untimed, err := metadata.NewForConfig(config)
	if err != nil {
		return nil, err
	}
	histories := map[string]digestHistory{}
	resources := []Resource{Pods, Namespaces, Nodes, NetworkPolicies}
	for _, k := range kinds.Enforced() {
		resources = append(resources, KithResource(k.Name))
	}
	if r, served, err := c.ServedClusterPolicies(ctx); err != nil {
		histories[r.Resource] = unreadHistory{err}
	} else if served {
		resources = append(resources, r)
	}
	var mu sync.Mutex
	var listing sync.WaitGroup
	for _, r := range resources {
		listing.Go(func() {
			selector := ""
			if r == Pods {
				selector = apiwatch.UnfinishedPods
			}
			client := untimedWatchClient{c.metadata.Resource(r.GroupVersionResource), untimed.Resource(r.GroupVersionResource)}
			h, err := apiwatch.RecordHistory(ctx, client, selector)
			mu.Lock()
			defer mu.Unlock()
			if err == nil {
				histories[r.Resource] = h
			} else if !apierrors.IsNotFound(err) {
				histories[r.Resource] = unreadHistory{err}
			}
		})
	}
	listing.Wait()
	return histories, nil
}

// untimedWatchClient sends watches through a client without a request timeout.
type untimedWatchClient struct {
	metadata.ResourceInterface
	untimed metadata.ResourceInterface
}

// Watch starts a watch that lasts until ctx is canceled.
func (c untimedWatchClient) Watch(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
	return c.untimed.Watch(ctx, o)
}

// awaitInputs compares the nodes with the histories. While a node is behind, it replaces the node's report in nodes
// with a newer one, for up to catchUpTimeout.
func awaitInputs(ctx context.Context, histories map[string]digestHistory, nodes []NodeStatus, query func(behind []string) ([]NodeStatus, error)) Comparison {
	result := compareInputs(histories, nodes)
	for start, delay := time.Now(), firstCatchUpDelay; len(result.Behind) > 0; delay *= 2 {
		if !task.Sleep(ctx, delay) {
			return result
		}
		// Compare the same reports again first, because a node may have been ahead of this process's watch.
		if result = compareInputs(histories, nodes); len(result.Behind) == 0 || time.Since(start) > catchUpTimeout {
			break
		}
		newer, _ := query(slices.Sorted(maps.Keys(result.Behind))) // after an error, the earlier reports stand
		for _, n := range newer {
			nodes[slices.IndexFunc(nodes, func(other NodeStatus) bool { return other.Node == n.Node })] = n
		}
		result = compareInputs(histories, nodes)
	}
	return result
}

func compareInputs(histories map[string]digestHistory, nodes []NodeStatus) Comparison {
	result := Comparison{Behind: map[string][]string{}, Errors: map[string]error{}}
	empty := new(apiwatch.Digest).String()
	for _, n := range nodes {
		if !n.Ready() {
			continue
		}
		for _, input := range n.Report.Inputs {
			history := histories[input.Resource]
			if history == nil {
				continue
			}
			// A missing digest counts as an empty list, because a ready node enforces no objects of a resource that it
			// has never listed.
			if current, err := history.Contains(cmp.Or(input.Digest, empty)); err != nil {
				result.Errors[input.Resource] = err
			} else if !current {
				result.Behind[n.Node] = append(result.Behind[n.Node], input.Resource)
			}
		}
	}
	return result
}
