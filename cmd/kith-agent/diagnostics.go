package main

import (
	"errors"
	"slices"

	"github.com/kithnet/kith/agentapi"
	"github.com/kithnet/kith/cni"
)

// diagnostics returns every current problem. Status, metrics and Events all derive from it.
func (a *agent) diagnostics() []agentapi.Problem {
	all := slices.Concat(a.conflist.Diagnostics(), a.pods.diagnostics(), a.repairer.Diagnostics(), a.firewalls.keeper.Diagnostics())
	if err := a.store.Available(); errors.Is(err, cni.ErrExhausted) {
		all = append(all, agentapi.Problem{
			Code: agentapi.CodeNoFreeAddress, Severity: agentapi.SeverityError, Detail: err.Error(),
			Effect: "New pods cannot start on this node.", Remedy: "Lower the kubelet's maxPods, or give nodes larger pod CIDRs.",
		})
	}
	for _, text := range a.problems.List() {
		all = append(all, agentapi.Problem{Code: agentapi.CodePolicyRefused, Severity: agentapi.SeverityWarning, Detail: text})
	}
	return all
}
