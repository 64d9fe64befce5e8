package trial

import (
	"context"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/kithnet/kith/cmd/kith/internal/cluster"
	"github.com/kithnet/kith/cmd/kith/internal/output"
	"github.com/kithnet/kith/policy/flow"
)

// lookAtReadiness is how often pods and nodes are looked at while policies are on trial.
const lookAtReadiness = 3 * time.Second

// readiness is which nodes and pods are ready.
type readiness struct {
	ready map[string]bool
	err   error // the API server's
}

// places are the lists of the pods that the policies may be for or about: those of their namespaces, or all.
func (t *trial) places() []cluster.Resource {
	all := []cluster.Resource{cluster.Nodes}
	for _, o := range t.objects {
		if o.key.Namespace == "" {
			return []cluster.Resource{cluster.Nodes, cluster.Pods}
		}
		if pods := cluster.Pods.In(o.key.Namespace); !slices.Contains(all, pods) {
			all = append(all, pods)
		}
	}
	return all
}

// readReadiness reads the Ready condition, which has the same form for nodes and pods.
func readReadiness(ctx context.Context, k *cluster.Client, places []cluster.Resource) readiness {
	ready := map[string]bool{}
	for _, place := range places {
		err := k.Each(ctx, place, func(u *unstructured.Unstructured) error {
			name := strings.ToLower(u.GetKind()) + " " + path.Join(u.GetNamespace(), u.GetName())
			conditions, _, err := unstructured.NestedSlice(u.Object, "status", "conditions")
			for _, c := range conditions {
				if c, _ := c.(map[string]any); c["type"] == string(corev1.PodReady) {
					ready[name] = c["status"] == string(corev1.ConditionTrue)
				}
			}
			return err
		})
		if err != nil {
			return readiness{err: err}
		}
	}
	return readiness{ready: ready}
}

// worse says what was ready before, and is there and not ready now, or that the API server does not answer.
func (r readiness) worse(than readiness) (signs []string) {
	if r.err != nil {
		return []string{fmt.Sprintf("the API server is not responding: %v", r.err)}
	}
	for _, name := range slices.Sorted(maps.Keys(r.ready)) {
		if !r.ready[name] && than.ready[name] {
			signs = append(signs, name+" is no longer ready")
		}
	}
	return signs
}

// watch returns signs of trouble as they come, each once, until ctx ends: what the policies deny, who is not ready any more, and who does
// not answer.
func (t *trial) watch(ctx context.Context, before readiness) <-chan string {
	signs := make(chan string)
	tell := func(text string) {
		select {
		case signs <- text:
		case <-ctx.Done():
		}
	}
	go func() {
		known := map[string]bool{}
		for {
			for _, sign := range readReadiness(ctx, t.Client, t.places()).worse(before) {
				if !known[sign] && ctx.Err() == nil {
					known[sign] = true
					tell(sign)
				}
			}
			select {
			case <-ctx.Done():
				return
			case <-time.After(lookAtReadiness):
			}
		}
	}()
	go t.watchDenied(ctx, tell)
	return signs
}

// watchDenied says what the policies deny, once for each two workloads and port.
func (t *trial) watchDenied(ctx context.Context, tell func(string)) {
	agents, err := t.Agents(ctx)
	if err != nil {
		tell(fmt.Sprintf("cannot observe denied flows: %v", err))
		return
	}
	known, names := map[string]bool{}, t.names()
	_ = t.Follow(ctx, agents, flow.Query{Follow: true, Filter: flow.Filter{Verdict: flow.Denied}}, cluster.Follower{
		Warn: tell,
		Take: func(r flow.Record) error {
			pair := fmt.Sprint(output.PartyName(r.Source), output.PartyName(r.Destination), r.Destination.Port, r.Protocol)
			if denies(r, names) && !known[pair] {
				known[pair] = true
				tell(r.String())
			}
			return nil
		},
	})
}

// denies reports whether one of the policies denied what a record is of, or the version that waits would allow it.
func denies(r flow.Record, names []string) bool {
	tried := func(name string) bool { return slices.Contains(names, name) }
	if r.Audit != nil && r.Audit.Verdict == flow.Allowed && tried(r.Audit.Policy+Suffix) {
		return true
	}
	return r.Why != nil && (tried(r.Policy) || slices.ContainsFunc(r.IsolatedBy, tried))
}
