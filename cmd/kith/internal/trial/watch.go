package trial

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"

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
func (t *trial) places() []string {
	all := map[string]bool{cluster.NodesPath: true}
	for _, o := range t.objects {
		if o.key.Namespace == "" {
			return []string{cluster.NodesPath, cluster.PodsPath}
		}
		all["/api/v1/namespaces/"+o.key.Namespace+"/pods"] = true
	}
	return slices.Sorted(maps.Keys(all))
}

func readReadiness(ctx context.Context, k *cluster.Client, places []string) readiness {
	ctx, cancel := cluster.WithTimeout(ctx, k.Timeout)
	defer cancel()
	texts, err := k.Each(ctx, places...)
	if err != nil {
		return readiness{err: err}
	}
	r := readiness{ready: map[string]bool{}}
	for path, text := range texts {
		if path == cluster.NodesPath {
			r.take(text, "node ", string(corev1.NodeReady))
			continue
		}
		r.take(text, "pod ", string(corev1.PodReady))
	}
	return r
}

// take reads a list of nodes or pods, which say in the same way whether they are ready.
func (r *readiness) take(text []byte, kind, condition string) {
	var list struct {
		Items []struct {
			Metadata struct{ Namespace, Name string }
			Status   struct {
				Conditions []struct{ Type, Status string }
			}
		}
	}
	if r.err = json.Unmarshal(text, &list); r.err != nil {
		r.err = fmt.Errorf("read a list of the API server: %w", r.err)
	}
	for _, o := range list.Items {
		name := kind + o.Metadata.Name
		if o.Metadata.Namespace != "" {
			name = kind + o.Metadata.Namespace + "/" + o.Metadata.Name
		}
		for _, c := range o.Status.Conditions {
			if c.Type == condition {
				r.ready[name] = c.Status == string(corev1.ConditionTrue)
			}
		}
	}
}

// worse says what was ready before, and is there and not ready now, or that the API server does not answer.
func (r readiness) worse(than readiness) (signs []string) {
	if r.err != nil {
		return []string{fmt.Sprintf("the API server does not answer: %v", r.err)}
	}
	for _, name := range slices.Sorted(maps.Keys(r.ready)) {
		if !r.ready[name] && than.ready[name] {
			signs = append(signs, name+" is not ready any more")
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
		tell(fmt.Sprintf("nobody can say what is denied: %v", err))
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
