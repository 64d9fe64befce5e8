package controller

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/internal/agentapi"
	"github.com/kithnet/kith/internal/problems"
	"github.com/kithnet/kith/overlay"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/nodefirewall"
)

// Starting reports whether the controller has not yet tried to write the rules. It is false if RBAC hides the
// NodeFirewalls, so that an agent whose role predates NodeFirewalls becomes ready.
func (c *Controller) Starting() bool {
	s, _ := c.state()
	return !s.known && c.ForbiddenError() == nil
}

// filter returns what the kernel should enforce now, considering the reopen timer.
func (s state) filter(now time.Time) nodefirewall.Filter {
	f := nodefirewall.Enforced(s.selected, s.network, now)
	f.Restricted = f.Restricted && now.Before(s.reopenTime)
	return f
}

// management returns the state of the management ports and, if they have been reopened, the cause.
func (s state) management(r renewalState, now time.Time) (agentapi.ManagementState, string) {
	switch f := nodefirewall.Enforced(s.selected, s.network, now); {
	case !f.Restricted:
		return agentapi.ManagementOpen, ""
	case now.Before(s.reopenTime) && len(f.AwaitedNodes()) > 0:
		return agentapi.ManagementReopened, fmt.Sprintf("TCP %v are open to all, because these nodes behind NAT do not respond and may return from another address: %s",
			f.ControlPlanePorts(), strings.Join(f.AwaitedNodes(), ", "))
	case now.Before(s.reopenTime):
		return agentapi.ManagementRestricted, ""
	case r.err != nil:
		return agentapi.ManagementReopened, "the management ports are open to all, because a new connection to the API server fails: " + r.err.Error()
	case r.recovering:
		return agentapi.ManagementReopened, "the management ports opened while the API server was unreachable, and close after the next successful check"
	}
	return agentapi.ManagementPending, ""
}

// summary returns the version and the state of the management ports, or nil if the node has no firewall.
func (s state) summary(r renewalState, now time.Time) *agentapi.NodeFirewall {
	switch {
	case len(s.selected) == 0 && !s.hasTable && s.err == nil:
		return nil
	case !s.known || s.err != nil:
		return &agentapi.NodeFirewall{}
	}
	management, _ := s.management(r, now)
	return &agentapi.NodeFirewall{Version: nodefirewall.Version(s.selected), Management: management}
}

// Report returns the node's report for the agent that writes conditions.
func (c *Controller) Report() string {
	s, r := c.state()
	return nodefirewall.NodeReport(s.summary(r, time.Now()))
}

// Status returns the state of the node's firewall, or nil if it has none.
func (c *Controller) Status() *agentapi.NodeFirewall {
	s, r := c.state()
	now := time.Now()
	status := s.summary(r, now)
	if status == nil {
		return nil
	}
	if f := s.filter(now); status.Version != "" {
		audited, _ := nodefirewall.Audited(s.selected, s.network, now)
		status.EnforcedNames = nodefirewall.Names(f.Firewalls)
		status.AuditedNames = slices.DeleteFunc(nodefirewall.Names(audited.Firewalls), func(name string) bool { return slices.Contains(status.EnforcedNames, name) })
		status.ManagementPorts, status.PublicManagementPorts = f.ManagementPorts(), f.PublicManagementPorts()
	}
	counts, err := c.Table.Counts()
	if err != nil {
		c.Log.Warn("failed to read the counters of the node firewall", "error", err)
	}
	status.Dropped, status.WouldDrop = map[string]uint64{}, map[string]uint64{}
	for _, t := range flow.FirewallTargets() {
		status.Dropped[string(t)] = counts[nodefirewall.Denial{Target: t}] + counts[nodefirewall.Denial{Target: t, Reply: true}] +
			counts[nodefirewall.Denial{Target: t, Untracked: true}] + counts[nodefirewall.Denial{Target: t, Reversed: true}]
		status.WouldDrop[string(t)] = counts[nodefirewall.Denial{Target: t, Audit: true}]
	}
	return status
}

// Problems returns the problems of the NodeFirewalls and of this node's firewall.
func (c *Controller) Problems() (all []agentapi.Problem) {
	s, r := c.state()
	now := time.Now()
	add := func(code agentapi.Code, object, detail string) {
		all = append(all, problems.WithDefaults(agentapi.Problem{Code: code, Object: object, Detail: detail}))
	}
	for _, o := range s.all {
		name := nodefirewall.Kind + " " + o.Name
		if len(o.Errors) > 0 {
			add(agentapi.CodeNodeFirewallInvalid, name, o.ErrorSummary())
			if o.EnforcedAt(now) && o.Management.Requested && o.Management.Digest == "" && !slices.Contains(s.unusedNames, o.Name) {
				all[len(all)-1] = problems.WithCause(all[len(all)-1], agentapi.CauseFailsOpen) // all other invalid parts fail closed
			}
		}
		if slices.Contains(s.unusedNames, o.Name) {
			add(agentapi.CodeNodeFirewallUnused, name, "no node has the labels "+o.Selector.String())
		} else if o.EnforcedAt(now) && o.AwaitsConfirmation() && o.Management.Digest != "" {
			add(agentapi.CodeManagementUnconfirmed, name, "it lacks the annotation "+nodefirewall.ConfirmedAnnotation+"="+o.Management.Digest+", so "+o.UnconfirmedEffect())
		}
	}
	for _, node := range s.nodesAtAddressLimit {
		add(agentapi.CodeNodeAddressUnproved, "node "+node, fmt.Sprintf("it has reached the limit of %d secondary addresses, and the node firewall denies any others", overlay.MaxSecondaryAddresses))
		all[len(all)-1] = problems.WithCause(all[len(all)-1], agentapi.CauseLimitedEffect) // the others are usually load balancer IPs, which send nothing
	}
	if err := c.ForbiddenError(); err != nil {
		add(agentapi.CodeNodeFirewallsUnreadable, "", err.Error())
	}
	if s.err != nil {
		add(agentapi.CodeNodeFirewallNotEnforced, "", s.err.Error())
	} else if _, cause := s.management(r, now); cause != "" {
		add(agentapi.CodeManagementReopened, "", cause)
	}
	if now.Sub(s.lastDrift) < problems.Of(agentapi.CodePolicyTableModified).Retention {
		add(agentapi.CodePolicyTableModified, "", fmt.Sprintf("another process modified the nftables table inet %s, last at %s", nodefirewall.Table, s.lastDrift.UTC().Format("15:04:05 MST")))
	}
	return append(all, c.Proofs.problems()...)
}

// Check returns the kernel's verdict for a flow, for kith why. It returns false if the firewall does not apply.
func (c *Controller) Check(f agentapi.Flow) (agentapi.Check, bool) {
	s := c.settledState()
	if !s.hasTable && s.err == nil {
		return agentapi.Check{}, false
	}
	if n := c.Filter().Network; n.Contains(f.Source) || n.IsPod(f.Dialed().Addr()) {
		return agentapi.Check{}, false
	}
	connection := nodefirewall.Connection{Client: f.Source, Protocol: identity.Protocol(f.Protocol), Dialed: f.Dialed(), Server: netip.AddrPortFrom(f.Destination, f.Port)}
	now := time.Now()
	d := s.filter(now).Decide(connection)
	check := agentapi.Check{Kind: agentapi.CheckNodeFirewall, Result: agentapi.CheckPassed, Detail: d.Reason}
	accepts, err := c.Table.Accepts(connection)
	if !accepts {
		check.Result = agentapi.CheckFailed
	}
	switch audited, hasAudited := nodefirewall.Audited(s.selected, s.network, now); {
	case err != nil:
		check.Result, check.Detail = agentapi.CheckUnknown, "the node firewall was not checked: "+err.Error()
	case !s.known:
		check.Detail = "this is the verdict of the rules that an earlier agent left; the NodeFirewalls have not been read yet"
	case s.filter(now).DependsOnNAT(connection):
		check.Result, check.Detail = agentapi.CheckUnknown, "a rule names destinations, and the node may see another one than its public address: trace node/NAME"
	case accepts && !d.Allowed:
		check.Result, check.Detail = agentapi.CheckUnknown, "the kernel accepts it, although "+d.Reason
	case !accepts && d.Allowed:
		check.Detail = "the kernel drops it, although " + d.Reason
	case hasAudited && audited.Decide(connection).Allowed != d.Allowed:
		check.Detail += "; if the objects in audit mode were enforced: " + audited.Decide(connection).Reason
	}
	return check, true
}
