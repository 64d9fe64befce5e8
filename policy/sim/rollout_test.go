package sim

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/compile"
	"github.com/kithnet/kith/policy/compile/compiletest"
	"github.com/kithnet/kith/policy/internal/transition"
	"github.com/kithnet/kith/policy/ruleset"
)

// rollout simulates how the first node of a cluster applies a series of cluster states, and records its table after
// each commit.
type rollout struct {
	compiler            *compile.Compiler
	planner             *transition.Planner
	maxObjectsPerCommit int // the number of objects that fit in one commit
	now                 time.Time

	network        compile.Network
	allAttachments []compile.Attachment // every attachment that exists in any state
	dnsAnswers     []policy.DNSAnswer
	states         []ruleset.Ruleset // the compiler's ruleset for each state
	// the table after each commit, grouped into periods between drains (waits for packets in flight)
	drainWindows     [][]tableGeneration
	histories        []*history // one history for each entry of drainWindows, built on demand
	updatesViaCopies int        // number of updates that used temporary copies of chains
}

// tableGeneration is the table after a commit. A packet that sees it must get the verdict of one of the cluster states
// from firstState to lastState.
type tableGeneration struct {
	ruleset.Ruleset
	firstState, lastState int
}

func newRollout(c policy.Cluster, limit int) *rollout {
	r := &rollout{compiler: compile.NewCompiler(), maxObjectsPerCommit: limit, dnsAnswers: c.DNSAnswers}
	r.compile(c)
	r.planner = transition.New(r.states[0], func(tx ruleset.Transaction) bool { return tx.Size() <= r.maxObjectsPerCommit })
	r.drainWindows = [][]tableGeneration{{{Ruleset: r.states[0]}}}
	return r
}

func (r *rollout) compile(c policy.Cluster) ruleset.Transaction {
	in := compiletest.NodeInput(c, c.Nodes[0].Name)
	r.compiler.SetNetwork(in.Network)
	r.compiler.ReplaceNamespaces(in.Namespaces)
	r.compiler.ReplacePods(in.Pods)
	r.compiler.ReplacePolicies(in.Policies)
	r.compiler.ReplaceAttachments(in.Attachments)
	r.compiler.SetTime(r.now)
	tx := r.compiler.Commit()
	r.network, r.allAttachments = in.Network, append(r.allAttachments, in.Attachments...)
	r.states = append(r.states, r.addLearnedIPs(r.compiler.Ruleset()))
	return tx
}

// addLearnedIPs fills the FQDN rules' sets from the cluster's DNS responses, which do not change during a rollout.
func (r *rollout) addLearnedIPs(table ruleset.Ruleset) ruleset.Ruleset {
	for _, answer := range r.dnsAnswers {
		for _, domain := range []policy.Domain{"example.com", "*.example.com", "a.example.com", "*.a.example.com", "*.org"} {
			for _, a := range r.allAttachments[:min(len(r.allAttachments), 1)] {
				e := compiletest.AnswerElement(domain, a.Addresses[0], answer.Address)
				if set := table.Sets[e.Set]; set != nil && domain.Matches(answer.Name) && a.Addresses[0].Is4() == answer.Address.Is4() {
					set = &ruleset.Set{SetSpec: set.SetSpec, Elements: maps.Clone(set.Elements)}
					set.Elements[e.Key], table.Sets[e.Set] = e.Value, set
				}
			}
		}
	}
	return table
}

// update applies the next state as the agent does.
func (r *rollout) update(c policy.Cluster) error { return r.apply(r.compile(c)) }

// apply writes the transaction that leads to the latest state.
func (r *rollout) apply(tx ruleset.Transaction) error {
	state := len(r.states) - 1
	steps := r.planner.Plan(tx)
	for _, step := range steps {
		if step.Drain {
			r.drain()
		}
		if slices.ContainsFunc(step.DeleteChains, func(name string) bool { return transition.OriginalName(name) != name }) {
			r.updatesViaCopies++
		}
		for _, tx := range r.splitIntoBatches(step.Transaction) {
			if err := r.commit(tx, state-1, state); err != nil {
				return err
			}
		}
	}
	// Once all steps are written, only the new state's verdicts are acceptable. Record that with an empty commit, which
	// also simulates another nftables user flipping the kernel's generation bit.
	return r.commit(ruleset.Transaction{}, state, state)
}

// cleanUp deletes the objects that earlier updates left for packets in flight, as package nft does in the background.
// It returns an error unless the table then equals the desired ruleset.
func (r *rollout) cleanUp() error {
	state := len(r.states) - 1
	if epoch, pending := r.planner.Pending(); pending {
		r.drain()
		if err := r.commit(r.planner.Release(epoch), state, state); err != nil {
			return err
		}
	}
	if left := ruleset.Diff(r.current().Ruleset, r.states[state]); !left.Empty() {
		return fmt.Errorf("the table differs from the wanted ruleset by:\n%s", left)
	}
	return nil
}

func (r *rollout) current() tableGeneration {
	window := r.drainWindows[len(r.drainWindows)-1]
	return window[len(window)-1]
}

func (r *rollout) drain() { r.drainWindows = append(r.drainWindows, []tableGeneration{r.current()}) }

// splitIntoBatches splits an oversized transaction, in the order in which package nft writes it.
func (r *rollout) splitIntoBatches(tx ruleset.Transaction) []ruleset.Transaction {
	if tx.Size() <= r.maxObjectsPerCommit || transition.IsSwitch(tx) {
		return []ruleset.Transaction{tx}
	}
	elements, rules := len(tx.AddElements)/2, len(tx.SetRules)/2
	return slices.DeleteFunc([]ruleset.Transaction{
		{AddSets: tx.AddSets, AddChains: tx.AddChains, DeleteElements: tx.DeleteElements, AddElements: tx.AddElements[:elements]},
		{AddElements: tx.AddElements[elements:], SetRules: tx.SetRules[:rules]},
		{SetRules: tx.SetRules[rules:], DeleteChains: tx.DeleteChains, DeleteSets: tx.DeleteSets},
	}, ruleset.Transaction.Empty)
}

func (r *rollout) commit(tx ruleset.Transaction, first, last int) error {
	next, err := simulateCommit(r.current().Ruleset, tx)
	if err != nil {
		return fmt.Errorf("the kernel would refuse a commit: %w\n%s", err, tx)
	}
	window := &r.drainWindows[len(r.drainWindows)-1]
	*window = append(*window, tableGeneration{r.addLearnedIPs(next), first, last})
	return nil
}

// simulateCommit returns the table after a commit. Like the kernel, it refuses to create an object that exists, or to
// use one that does not.
func simulateCommit(before ruleset.Ruleset, tx ruleset.Transaction) (ruleset.Ruleset, error) {
	r := ruleset.Ruleset{Sets: maps.Clone(before.Sets), Chains: maps.Clone(before.Chains)}
	for _, spec := range tx.AddSets {
		if r.Sets[spec.Name] != nil {
			return r, fmt.Errorf("set %s exists", spec.Name)
		}
		r.Sets[spec.Name] = &ruleset.Set{SetSpec: spec, Elements: map[ruleset.Key]ruleset.Value{}}
	}
	for _, spec := range tx.AddChains {
		if r.Chains[spec.Name] != nil {
			return r, fmt.Errorf("chain %s exists", spec.Name)
		}
		r.Chains[spec.Name] = &ruleset.Chain{ChainSpec: spec}
	}
	for i, e := range slices.Concat(tx.DeleteElements, tx.AddElements) {
		set, adds := r.Sets[e.Set], i >= len(tx.DeleteElements)
		if set == nil {
			return r, fmt.Errorf("no set %s", e.Set)
		}
		if set == before.Sets[e.Set] {
			set = &ruleset.Set{SetSpec: set.SetSpec, Elements: maps.Clone(set.Elements)}
			r.Sets[e.Set] = set
		}
		if _, exists := set.Elements[e.Key]; exists == adds {
			return r, fmt.Errorf("element %x of set %s exists: %t", e.Key.Low, e.Set, exists)
		}
		if delete(set.Elements, e.Key); adds {
			set.Elements[e.Key] = e.Value
		}
	}
	for _, chain := range tx.SetRules {
		if r.Chains[chain.Name] == nil {
			return r, fmt.Errorf("no chain %s", chain.Name)
		}
		r.Chains[chain.Name] = &chain
	}
	for _, name := range tx.DeleteChains {
		delete(r.Chains, name)
	}
	for _, name := range tx.DeleteSets {
		delete(r.Sets, name)
	}
	return r, checkNoDanglingReferences(r)
}

func checkNoDanglingReferences(r ruleset.Ruleset) error {
	var sets, chains []string
	for _, chain := range r.Chains {
		for _, rule := range chain.Rules {
			for _, e := range rule.Exprs {
				switch e := e.(type) {
				case ruleset.Lookup:
					sets = append(sets, e.Set)
				case ruleset.VerdictMap:
					sets = append(sets, e.Map)
				case ruleset.SetPriorityFromMap:
					sets = append(sets, e.Map)
				case ruleset.Verdict:
					chains = append(chains, e.Chain)
				}
			}
		}
	}
	for _, set := range r.Sets {
		for _, value := range set.Elements {
			if set.Data == ruleset.TypeVerdict {
				chains = append(chains, value.Verdict.Chain)
			}
		}
	}
	if i := slices.IndexFunc(sets, func(name string) bool { return r.Sets[name] == nil }); i >= 0 {
		return fmt.Errorf("set %s is in use", sets[i])
	}
	if i := slices.IndexFunc(chains, func(name string) bool { return name != "" && r.Chains[name] == nil }); i >= 0 {
		return fmt.Errorf("chain %s is in use", chains[i])
	}
	return nil
}

// viewCoverage counts the simulated packets that saw more than one generation of the table: in total, those that every
// possible state allows, and those that every possible state denies.
type viewCoverage struct{ views, allowed, denied int }

// checkFlow simulates each kind of packet of a flow with every view of the table that the rollout makes possible. The
// packet must get the verdict of a state that was in effect while it was in flight. A drop is also acceptable if the
// view simulates a lookup that missed a map element.
func (r *rollout) checkFlow(f policy.Flow, seen *viewCoverage) error {
	paths := ForNode(r.network, r.allAttachments, nil).At(r.now)
	own := paths.nodes[r.network.Node]
	if from, to := paths.endpointNodes(f.Source, f.Destination); from != own && to != own {
		return nil
	}
	for _, conn := range []Conn{
		{State: ruleset.StateNew}, {State: ruleset.StateEstablished, Direction: ruleset.Reply}, {State: ruleset.StateUntracked},
	} {
		conn.ClientIP, conn.ServerIP = paths.observedSource(f), f.Destination
		var accepts []bool
		for _, state := range r.states {
			own.table = compiletest.MemoryTable(state)
			droppedBy, err := paths.sendPacket(f, conn)
			if err != nil {
				return err
			}
			accepts = append(accepts, droppedBy == "")
		}
		for i, window := range r.drainWindows {
			err := r.history(i).eachView(func(v *view) error {
				own.table = v
				droppedBy, err := paths.sendPacket(f, conn)
				possible := accepts[window[v.From].firstState : window[v.To].lastState+1]
				seen.count(v, possible)
				if err != nil || slices.Contains(possible, droppedBy == "") || v.MissedElement && droppedBy != "" {
					return err
				}
				if droppedBy == "" {
					return fmt.Errorf("accepted a packet that all states deny: %v, %+v, in %s", f, conn, v)
				}
				return fmt.Errorf("dropped a packet that all states allow: %v, %+v, in %s, by %s", f, conn, v, droppedBy)
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

func (r *rollout) history(window int) *history {
	for _, generations := range r.drainWindows[len(r.histories):] {
		var tables []ruleset.Ruleset
		for _, g := range generations {
			tables = append(tables, g.Ruleset)
		}
		r.histories = append(r.histories, newHistory(tables))
	}
	return r.histories[window]
}

func (c *viewCoverage) count(v *view, possible []bool) {
	if v.switchReadIndex <= 0 {
		return
	}
	c.views++
	if !slices.Contains(possible, false) {
		c.allowed++
	}
	if !slices.Contains(possible, true) {
		c.denied++
	}
}
