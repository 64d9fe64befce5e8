package agent

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/kithnet/kith/agent/events"
	"github.com/kithnet/kith/agent/widening"
	"github.com/kithnet/kith/internal/task"
	"github.com/kithnet/kith/policy/egress"
	"github.com/kithnet/kith/policy/nodefirewall"
)

const (
	widenedReason = "WidenedByOmission"
	// widenedEventLifetime is how long an Event about an update stays pending. It leaves time for the rate limit of
	// Events and for a change of the leader. It is shorter than the interval at which events.Writer repeats an Event.
	widenedEventLifetime = 15 * time.Minute
)

// wideningLog compares successive versions of NodeFirewalls and EgressGateways, and keeps an Event for each recent
// update that widened one by omission. The zero value is ready to use, and it is safe for concurrent use.
type wideningLog struct {
	mu            sync.Mutex
	nodeFirewalls []nodefirewall.NodeFirewall
	gateways      []egress.EgressGateway
	recent        []widenedEvent
}

type widenedEvent struct {
	events.Event
	expires time.Time
}

// objectEventTasks returns the tasks that create Events about widened objects and ignored audit annotations. These
// Events have a rate limit of their own, so that tenants' annotations cannot delay an Event about a node.
func (a *agent) objectEventTasks(audit *tenantAuditFilter) map[string]task.Func {
	log := &wideningLog{}
	current := func() []events.Event {
		if !a.mesh.isLeader() {
			return nil
		}
		return append(log.events(), audit.events()...)
	}
	return map[string]task.Func{
		"compare object versions": func(ctx context.Context) error { return a.watchWidening(ctx, log) },
		"write object events":     events.Writer{Log: a.log, Client: a.client, Node: a.node, CurrentEvents: current}.Run,
	}
}

// watchWidening passes each new version of the objects to log, until ctx is canceled.
func (a *agent) watchWidening(ctx context.Context, log *wideningLog) error {
	firewallsChanged, gatewaysChanged := a.nodeFirewall.controller.InputChanged.Subscribe(), a.egress.controller.StatusChanged.Subscribe()
	for {
		firewalls, _ := a.nodeFirewall.controller.ListFirewalls()
		gateways, _ := a.egress.controller.ListEgressGateways()
		log.observe(firewalls, gateways)
		select {
		case <-ctx.Done():
			return nil
		case <-firewallsChanged:
		case <-gatewaysChanged:
		}
	}
}

func (l *wideningLog) observe(firewalls []nodefirewall.NodeFirewall, gateways []egress.EgressGateway) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dropExpired()
	for _, o := range firewalls {
		if i := slices.IndexFunc(l.nodeFirewalls, func(old nodefirewall.NodeFirewall) bool { return old.UID == o.UID && old.Generation < o.Generation }); i >= 0 {
			l.record(nodefirewall.Kind, o.Name, o.UID, o.Generation, widening.CompareNodeFirewalls(l.nodeFirewalls[i], o))
		}
	}
	for _, o := range gateways {
		if i := slices.IndexFunc(l.gateways, func(old egress.EgressGateway) bool { return old.UID == o.UID && old.Generation < o.Generation }); i >= 0 {
			l.record("EgressGateway", o.Name, o.UID, o.Generation, widening.CompareGateways(l.gateways[i], o))
		}
	}
	l.nodeFirewalls, l.gateways = firewalls, gateways
}

func (l *wideningLog) record(kind, name, uid string, generation int64, findings []string) {
	if len(findings) == 0 {
		return
	}
	l.recent = append(l.recent, widenedEvent{expires: time.Now().Add(widenedEventLifetime), Event: events.Event{
		Object: corev1.ObjectReference{APIVersion: nodefirewall.APIVersion, Kind: kind, Name: name, UID: types.UID(uid)},
		Reason: widenedReason,
		Note:   fmt.Sprintf("In generation %d, %s. If that is not intended, look for an unset template value.", generation, strings.Join(findings, "; ")),
	}})
}

func (l *wideningLog) dropExpired() {
	l.recent = slices.DeleteFunc(l.recent, func(e widenedEvent) bool { return time.Now().After(e.expires) })
}

func (l *wideningLog) events() (all []events.Event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dropExpired()
	for _, e := range l.recent {
		all = append(all, e.Event)
	}
	return all
}
