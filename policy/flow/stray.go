package flow

// Stray is the reason why a record is a side effect of pods that start and stop, of conntrack, or of an
// egress gateway. The agent classifies each record once. Lists of records show stray ones. The traffic history, totals,
// previews and suggestions omit them.
type Stray string

// The kinds of stray records. Description explains each.
const (
	StrayNoEndpoint Stray = "noEndpoint"
	StrayNoPod      Stray = "noPod"
	StrayOutdated   Stray = "outdated"
	StrayLateReply  Stray = "lateReply"
	StrayNoGateway  Stray = "noGateway"
)

// description returns the reason as a clause for messages.
func (s Stray) description() string {
	switch s {
	case StrayNoEndpoint:
		return "the Service had no endpoint for this port"
	case StrayNoPod:
		return "one end is a pod IP without a known pod"
	case StrayOutdated:
		return "allowed by the current policies"
	case StrayNoGateway:
		return "no gateway can deliver it"
	case StrayLateReply:
		return "a reply that arrived after conntrack had forgotten its connection"
	}
	return "not a regular connection"
}
