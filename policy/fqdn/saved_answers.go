package fqdn

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
)

// AnswersFile is the name of the file that holds the pods' recent DNS answers. It belongs in the run directory, because
// the answers are useless after a reboot, which ends every pod.
const AnswersFile = "kith-dns-answers.json"

const (
	answersVersion = 1
	// saveDelay is the time from a change to the write that includes it. An agent that is killed loses the answers of
	// that time.
	saveDelay = 15 * time.Second
)

// savedAnswers is the format of AnswersFile.
type savedAnswers struct {
	Version int                 `json:"version"`
	Pods    map[string]savedPod `json:"pods"` // keyed by host interface
}

// savedPod has a pod's answers and the domains that its rules had. The kernel still has the IPs for those domains, so
// the next agent applies the answers only to domains that the pod has gained.
type savedPod struct {
	Domains          []policy.Domain `json:"domains,omitempty"`
	NamespaceDomains []policy.Domain `json:"namespaceDomains,omitempty"`
	Answers          []savedAnswer   `json:"answers"`
}

type savedAnswer struct {
	Name      policy.Domain `json:"name"`
	Address   netip.Addr    `json:"address"`
	ExpiresAt time.Time     `json:"expiresAt"`
	QueriedAt time.Time     `json:"queriedAt,omitzero"`
	AliasOf   policy.Domain `json:"aliasOf,omitempty"`
}

// PersistAnswers makes the pods' recent answers survive a restart. Run passes them to save after they change, and
// before it returns. previous is what the last agent saved, or empty. If it cannot be used, PersistAnswers returns the
// reason and the Tracker starts without answers. Call it before SetClients and Run.
func (t *Tracker) PersistAnswers(previous []byte, save func([]byte) error) error {
	t.save = save
	if len(previous) == 0 {
		return nil
	}
	var saved savedAnswers
	if err := json.Unmarshal(previous, &saved); err != nil {
		return err
	}
	if saved.Version != answersVersion {
		return fmt.Errorf("the format has version %d, and this agent reads version %d", saved.Version, answersVersion)
	}
	t.savedPods = saved.Pods
	return nil
}

// takeSavedPod moves the previous agent's answers for a pod into its cache. It returns a DNS client with the domains
// that the pod had then. t.mu must be held.
func (t *Tracker) takeSavedPod(client compile.DNSClient, now time.Time) (was compile.DNSClient, found bool) {
	saved, found := t.savedPods[client.Interface]
	if !found {
		return was, false
	}
	delete(t.savedPods, client.Interface)
	// The times are capped, because the clock may have been set back.
	cache, latestExpiry := t.cacheOf(client, now), now.Add(maxTTL+ttlGrace)
	cache.restoredAt = now
	for _, a := range saved.Answers[:min(len(saved.Answers), maxRecentAnswers)] {
		if a.Address.IsValid() && a.Address.Zone() == "" {
			cache.recentAnswers[resolvedName{a.Name, a.Address}] = answerTimes{earlier(a.ExpiresAt, latestExpiry), earlier(a.QueriedAt, now), a.AliasOf}
		}
	}
	slices.Sort(saved.Domains)
	slices.Sort(saved.NamespaceDomains)
	return compile.DNSClient{Domains: saved.Domains, NamespaceDomains: saved.NamespaceDomains}, true
}

func earlier(times ...time.Time) time.Time { return slices.MinFunc(times, time.Time.Compare) }

// markUnsaved schedules a write. t.mu must be held.
func (t *Tracker) markUnsaved() {
	if !t.unsaved {
		t.unsaved = true
		t.saveNeeded.Notify()
	}
}

func (t *Tracker) saveWhenNeeded(ctx context.Context) {
	needed := t.saveNeeded.Subscribe()
	for {
		select {
		case <-ctx.Done():
			return
		case <-needed:
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(saveDelay):
			t.saveAnswers()
		}
	}
}

// saveAnswers writes the answers if they have changed. After a failure, the next change causes another attempt.
func (t *Tracker) saveAnswers() {
	saved, changed := t.takeUnsaved()
	if !changed {
		return
	}
	text, err := json.Marshal(saved)
	if err == nil {
		err = t.save(text)
	}
	if err != nil {
		t.log.Warn("failed to save the pods' DNS answers, so the next agent will not know them", "error", err)
	}
}

// takeUnsaved returns a copy of all answers, or false if nothing has changed since the last call.
func (t *Tracker) takeUnsaved() (savedAnswers, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	saved := savedAnswers{Version: answersVersion, Pods: map[string]savedPod{}}
	if !t.unsaved {
		return saved, false
	}
	t.unsaved = false
	for _, client := range t.monitoredPods {
		cache := t.podCaches[client.Interface]
		if _, done := saved.Pods[client.Interface]; done || cache == nil {
			continue
		}
		pod := savedPod{Domains: client.Domains, NamespaceDomains: client.NamespaceDomains}
		for answer, times := range cache.recentAnswers {
			pod.Answers = append(pod.Answers, savedAnswer{answer.name, answer.address, times.expiresAt, times.queriedAt, times.aliasOf})
		}
		saved.Pods[client.Interface] = pod
	}
	return saved, true
}
