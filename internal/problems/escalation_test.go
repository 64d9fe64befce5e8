package problems

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/agentapi"
)

func TestWarningBecomesAnErrorOnlyWithoutProgress(t *testing.T) {
	// Each word lists the affected nodes in one minute. An upper-case letter expects an error.
	for name, minutes := range map[string]string{
		"stalled":                    "a a a A A",
		"cleared, and seen again":    "a a a A - a a a A",
		"slow rollout":               "abcd abcd bcd bcd cd cd d d -",
		"slow rollback":              "a a ab ab abc abc abcd abcd -",
		"rollout that stalls":        "abc bc c c c C",
		"one reboot after the other": "a a b b c c d d",
		"other nodes come and go":    "ab a ac a Ad A Ae",
	} {
		var e Escalator
		for minute, nodes := range strings.Fields(minutes) {
			var all []agentapi.Problem
			for _, node := range strings.Trim(strings.ToLower(nodes), "-") {
				all = append(all, WithDefaults(agentapi.Problem{Code: agentapi.CodeCleartextFromPeer, Object: string(node)}))
			}
			e.Apply(all, time.Unix(int64(60*minute), 0))
			for _, p := range all {
				if want := !strings.Contains(nodes, p.Object); (p.Severity == agentapi.SeverityError) != want {
					t.Errorf("%s, minute %d: got %s for node %s, want an error: %t", name, minute, p.Severity, p.Object, want)
				}
			}
		}
	}
}

// lastingWarnings has every code that can stay a warning, by the reason for which that warning is not an error.
var lastingWarnings = map[string]string{
	"the fault drops traffic or fails closed": `PodInterfaceConfigured PodNetworkContended HostPortReserved HostPortsNotRestored
		FirewallDropsPodTraffic FirewallDropsNodeTraffic ReversePathConflict RouteCheckFailed PodCIDRRefused PodCIDRCoversLocalServer
		NodeAddressRefused PeerEndpointUnusable UnderlayAddressLost UnderlayMTUTooSmall DuplicateNodeAddress HubMissing HubEndpointInvalid
		HubUnreachable SitesUnsupported SigningKeyChanged ClaimMissing ClaimRejected PolicyRefused PolicyModeInvalid AuditIgnored
		PodIPUntrusted DNSServerUntrusted DNSRateExceeded ConntrackPodLimited ConntrackNearlyFull KernelFeatureMissing EgressGatewayRejected
		EgressGatewayUnavailable EgressGatewayNodeUnknown EgressGatewayMisrouted NodeFirewallInvalid NodeAddressUnproved LocalNetworkOverlap
		PodCIDRFamilyMissing PodRangeDropsHost`,
	"traffic stays encrypted with the current keys": "LaneStalled GossipMemberDown GossipDropped GossipKeyWanted KeyRotationWaiting ClaimNotPublished",
	"the agent has repaired the fault":              "StateDamaged PolicyTableModified KernelDisagrees",
	"the object applies as it is written":           "EgressGatewayUnused EgressGatewayOrderedByAge EgressDestinationIgnored NodeFirewallUnused",
	"the case that loses protection is an error":    "InputStale CRDMissing EgressGatewayBypassed",
	"a loss is possible; a known one is an error":   "PodTrafficDiverted",
	"the node has never had this protection":        "MigrationUnencrypted NodeBehind",
	"the gap has ended; only a reboot clears it":    "BootUnitInactive",
	"the rule may not be meant for Kith's traffic":  "FirewallRuleBypassed",
	"only reports and load are affected":            "ProblemsOmitted DirectDigestsRecommended FlowRecordingFailed FlowExportStalled HistoryWriteFailed",
}

func TestLastingLossOfProtectionIsAnError(t *testing.T) {
	harmless := strings.Fields(strings.Join(slices.Collect(maps.Values(lastingWarnings)), " "))
	for _, section := range catalog {
		for _, entry := range section.entries {
			var e Escalator
			mildest := []agentapi.Problem{WithDefaults(agentapi.Problem{Code: entry.Code, Cause: entry.WarningIf})}
			e.Apply(mildest, time.Unix(0, 0))
			e.Apply(mildest, time.Unix(3600, 0))
			got, listed := mildest[0].Severity, slices.Contains(harmless, string(entry.Code))
			if (got == agentapi.SeverityWarning) != listed {
				t.Errorf("%s has the severity %s after an hour, but is in lastingWarnings: %t", entry.Code, got, listed)
			}
		}
	}
}
