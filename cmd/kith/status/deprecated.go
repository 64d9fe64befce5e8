// Package status is the former location of the agent's report types.
//
// Deprecated: use package agentapi.
package status

import "github.com/kithnet/kith/agentapi"

// HTTP paths of the agent's API.
const (
	Path       = agentapi.StatusPath
	RotatePath = agentapi.RotatePath
)

// The states of a gossip member.
const (
	Alive   = agentapi.Alive
	Suspect = agentapi.Suspect
	Dead    = agentapi.Dead
	Left    = agentapi.Left
	Unknown = agentapi.Unknown
)

// The agent's status report and the types of its fields.
type (
	Report   = agentapi.Report
	Device   = agentapi.Device
	Claim    = agentapi.Claim
	Gossip   = agentapi.Gossip
	Refused  = agentapi.Refused
	Member   = agentapi.Member
	State    = agentapi.State
	Keys     = agentapi.Keys
	Rotation = agentapi.Rotation
	Peer     = agentapi.Peer
	Way      = agentapi.Way
	Apply    = agentapi.Apply
	Unheard  = agentapi.Dropped
)

// Fingerprint calls agentapi.Fingerprint.
func Fingerprint(key []byte) string { return agentapi.Fingerprint(key) }
