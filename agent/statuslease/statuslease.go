// Package statuslease publishes the agent's status in a Lease, where the CLI reads it if pods/exec does not reach the
// node.
//
// The status is not on the Node or the Pod, because every agent watches all Nodes and Pods, and would receive each
// write. Each agent watches only its own Lease. The agent's pod owns the Lease, so the garbage collector deletes both
// together.
//
// The Lease is not renewed, so its content does not show that the agent is still running. A client that needs to know
// sets agentapi.StatusRequestAnnotation, and waits for the next write.
//
// Invariants:
//   - Without a request, the Lease is written only if it is missing or was replaced, or the node's health has changed.
//   - Changes cause at most one write per check interval, and about five per second in the whole cluster.
//   - Requests cause at most one write per second, whose report is newer than the request.
//
// Out of scope: the content and the format of the status (agentapi).
package statuslease

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	coordinationv1 "k8s.io/api/coordination/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"

	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/kube/apiwatch"
	"github.com/kithnet/kith/internal/task"
)

const (
	// The report is polled for changes, because most problems begin when a grace period ends, without an event. The
	// interval grows with the cluster, because every agent's report changes when one node fails.
	minCheckInterval     = 5 * time.Second
	checkIntervalPerNode = 200 * time.Millisecond
	// idleCheckInterval is the least interval after a check that found no change. A client's request does not wait for it.
	idleCheckInterval = 30 * time.Second

	minWriteInterval = time.Second
)

// Publisher maintains the Lease of one agent pod.
type Publisher struct {
	Log    *slog.Logger
	Client kubernetes.Interface
	// Pod has the namespace, name and UID of the agent's pod.
	Pod    metav1.ObjectMeta
	Report func(context.Context) agentapi.Report
	// OnRequest is called when a client asks for a report.
	OnRequest func()
}

// Run publishes the status until ctx is canceled.
func (p Publisher) Run(ctx context.Context) error {
	var wanted task.Signal
	options := apiwatch.Options{
		Name: "leases/status", FieldSelector: fields.OneTermEqualSelector(metav1.ObjectNameField, p.Pod.Name).String(), Auxiliary: true,
	}
	leases := apiwatch.NewInformer(p.Client.CoordinationV1().Leases(p.Pod.Namespace), options, func(_, object any) {
		if lease, ok := object.(*coordinationv1.Lease); !ok || isRequested(lease) { // deleted or requested
			wanted.Notify()
		}
	})
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { leases.Run(ctx) })
	if cache.WaitForCacheSync(ctx.Done(), leases.HasSynced) {
		p.publishLoop(ctx, wanted.Subscribe(), func() *coordinationv1.Lease {
			for _, object := range leases.List() {
				return object.(*coordinationv1.Lease)
			}
			return nil
		})
	}
	return nil
}

func isRequested(lease *coordinationv1.Lease) bool {
	return metav1.HasAnnotation(lease.ObjectMeta, agentapi.StatusRequestAnnotation)
}

// publishLoop writes the Lease when it is missing, requested or outdated. cached returns nil if there is no Lease.
func (p Publisher) publishLoop(ctx context.Context, requested <-chan struct{}, cached func() *coordinationv1.Lease) {
	var publishedHealth, lastFailure string
	var publishedUID types.UID // a Lease with another UID may have been restored from a backup
	for ctx.Err() == nil {
		// Read the Lease before the report. A request that arrives in between then makes the update fail with a
		// conflict, and gets a newer report.
		lease := cached()
		if lease != nil && isRequested(lease) {
			p.OnRequest()
		}
		report := p.Report(ctx).Summarize()
		health := healthKey(report)
		outdated := lease == nil || lease.UID != publishedUID || isRequested(lease) || health != publishedHealth
		if outdated {
			switch written, err := p.write(ctx, lease, report); {
			case err == nil:
				publishedHealth, lastFailure = health, ""
				publishedUID = written.UID
			case !apierrors.IsConflict(err) && ctx.Err() == nil && err.Error() != lastFailure:
				lastFailure = err.Error()
				p.Log.Warn("failed to publish the status; retrying", "lease", p.Pod.Name, "error", err)
			}
		}
		interval := checkInterval(report.Summary.Members)
		if !outdated {
			interval = max(interval, idleCheckInterval)
		}
		due := time.After(interval)
		task.Sleep(ctx, minWriteInterval)
		select {
		case <-ctx.Done():
		case <-requested:
		case <-due:
		}
	}
}

// checkInterval returns the time until the next check for changes. Its jitter keeps the agents from writing at once.
func checkInterval(nodes int) time.Duration {
	interval := max(minCheckInterval, time.Duration(nodes)*checkIntervalPerNode)
	return interval + rand.N(interval/4)
}

// healthKey returns a text that changes with the health of a summarized report, but not with its counters, times and
// measurements. It omits the details of problems, because some contain counters.
func healthKey(r agentapi.Report) string {
	var found []string
	for _, d := range r.Diagnostics {
		found = append(found, fmt.Sprint(d.Code, " ", d.Severity, " ", d.Object))
	}
	slices.Sort(found)
	s := r.Summary
	return fmt.Sprint(r.Ready, r.Reasons, found, r.Apply.Error != "", r.Claim.SigningKey,
		s.Members, s.MembersAlive, s.Tunnels, s.Confirmed, s.UnconfirmedPeers, s.Unhealthy)
}

// write replaces the current Lease, or creates one if current is nil.
func (p Publisher) write(ctx context.Context, current *coordinationv1.Lease, report agentapi.Report) (*coordinationv1.Lease, error) {
	text, err := report.Publication()
	if err != nil {
		return nil, err
	}
	lease := &coordinationv1.Lease{
		ObjectMeta: metav1.ObjectMeta{
			Namespace: p.Pod.Namespace, Name: p.Pod.Name,
			Labels:          map[string]string{agentapi.StatusLeaseLabel: "true"},
			Annotations:     map[string]string{agentapi.StatusAnnotation: text},
			OwnerReferences: []metav1.OwnerReference{{APIVersion: "v1", Kind: "Pod", Name: p.Pod.Name, UID: p.Pod.UID}},
		},
		Spec: coordinationv1.LeaseSpec{HolderIdentity: &report.Node},
	}
	ctx, cancel := context.WithTimeout(ctx, apiwatch.RequestTimeout)
	defer cancel()
	leases := p.Client.CoordinationV1().Leases(p.Pod.Namespace)
	if current == nil {
		return leases.Create(ctx, lease, metav1.CreateOptions{})
	}
	lease.ResourceVersion = current.ResourceVersion
	merged := lease.DeepCopy()
	copied := copyForeignKeys(merged.Labels, current.Labels) + copyForeignKeys(merged.Annotations, current.Annotations)
	written, err := leases.Update(ctx, merged, metav1.UpdateOptions{})
	if copied > 0 && apierrors.IsForbidden(err) {
		// The admission policy limits other software's metadata.
		return leases.Update(ctx, lease, metav1.UpdateOptions{})
	}
	return written, err
}

// copyForeignKeys copies the labels or annotations that are not Kith's, and returns their number. A tenancy tool may
// refuse an update that removes its label.
func copyForeignKeys(to, from map[string]string) (copied int) {
	for key, value := range from {
		if !strings.HasPrefix(key, "kith.network/") {
			to[key] = value
			copied++
		}
	}
	return copied
}
