// Package agentapi defines the HTTP API on the agent's Unix socket. GET StatusPath returns the node's status (Report),
// GET NodeTracePath a trace of one flow (NodeTrace), and GET InventoryPath a state dump (Inventory). POST RotatePath
// starts a key rotation (Rotation). The package also defines the form in which an agent publishes its status in the
// Kubernetes API (Report.Publication).
//
// The agent fills in the types. Their JSON form is stable: fields may be added, but are never renamed or given another
// meaning.
//
// Invariants:
//   - A Report or an Inventory contains no secrets, only public keys.
//   - Lists are sorted by node name.
//   - Report.Ready is true only while the node enforces every policy it knows and can start pods. Report.Reasons is
//     then empty.
//
// Out of scope: collecting and displaying the data, and sending requests (internal/agentapi/client).
package agentapi

import (
	"crypto/sha256"
	"encoding/hex"
	"net/netip"
	"time"
)

// StatusPath serves the agent's Report. A POST to RotatePath starts a WireGuard key rotation in the whole mesh.
const (
	StatusPath = "/v1/status"
	RotatePath = "/v1/mesh/rotate"
)

// Report is the status of one node, as reported by its agent.
type Report struct {
	Node string `json:"node"`
	// Version is the agent's version.
	Version string `json:"version"`
	// Started is when the agent process started.
	Started time.Time `json:"started"`
	Ready   bool      `json:"ready"`
	// Reasons explains why Ready is false.
	Reasons []string `json:"reasons,omitempty"`
	// NotReadyCause is set if one cause accounts for all Reasons.
	NotReadyCause Cause `json:"notReadyCause,omitempty"`
	// Problems need an operator's attention but do not make the node unready, such as a policy that could not be
	// translated or another node's key advertisement that failed verification.
	Problems []string `json:"problems,omitempty"`
	// Diagnostics is Problems in structured form.
	Diagnostics []Problem `json:"diagnostics,omitempty"`
	// Inputs has an entry for each watch of the API server, sorted by resource.
	Inputs []Input `json:"inputs,omitempty"`

	Claim  Claim  `json:"claim"`
	Gossip Gossip `json:"gossip"`
	// RejectedClaims counts the claims (signed key advertisements) that the agent has rejected since it started, by
	// node and cause.
	RejectedClaims []RejectedClaim `json:"refused,omitempty"`

	Device      Device       `json:"device"`
	Members     []Member     `json:"members"`
	Peers       []Peer       `json:"peers"`
	TunnelPaths []TunnelPath `json:"ways"`
	Keys        Keys         `json:"keys"`
	// Summary is set only by Summarize. Members, Peers and TunnelPaths then omit healthy peers.
	Summary *Summary `json:"summary,omitempty"`
	// EncryptNodes is the value of encryptNodes in the agent's configuration.
	EncryptNodes bool `json:"encryptNodes,omitempty"`
	// EncryptPodsToNodes is true if the agent's configuration has encryptPodsToNodes or encryptNodes.
	EncryptPodsToNodes bool `json:"encryptPodsToNodes,omitempty"`
	// IgnoresTenantAudit is true if policy.tenantAudit is false in the agent's configuration.
	IgnoresTenantAudit bool `json:"ignoresTenantAudit,omitempty"`
	// SupportsSameNamespace is always true. Without it, kith policy apply of 0.9.0 refuses the peer same-namespace.
	SupportsSameNamespace bool `json:"supportsSameNamespace,omitempty"`

	// Identities counts the distinct combinations of namespace and labels among all pods in the cluster. The related
	// field Subjects counts the local pods that a policy isolates.
	Identities int `json:"identities"`
	Policies   int `json:"policies"`
	// Audit describes the policies in audit mode, and the policies that are enforced only during a time window.
	Audit Audit `json:"audit,omitzero"`
	// EgressGateways is sorted by name.
	EgressGateways []EgressGateway `json:"egressGateways,omitempty"`
	// NodeFirewall is set if a NodeFirewall selects the node.
	NodeFirewall *NodeFirewall `json:"nodeFirewall,omitempty"`
	// Boot is set if bootProtection is on.
	Boot BootCoverage `json:"boot,omitempty"`
	// History is set if flows.history is on.
	History *History `json:"history,omitempty"`
	// SampledOut counts the new connections that have no flow record because they exceeded the recording rate limit.
	SampledOut uint64 `json:"sampled,omitempty"`
	Subjects   int    `json:"subjects"`
	// Attachments counts the network interfaces of local pods.
	Attachments int `json:"attachments"`
	// WaitingPods lists a few of the local pods that have neither an IP nor a network interface yet.
	WaitingPods []PodReference `json:"waitingPods,omitempty"`
	// SetElements counts the elements of all sets in the nftables table, except those learned from DNS responses.
	SetElements int        `json:"elements"`
	Apply       ApplyStats `json:"apply"`
	// GuardDrops counts, by cause, the packets dropped regardless of policy (spoofed or misrouted) since the agent
	// started.
	GuardDrops []DropCount `json:"guard,omitempty"`
	// SelfCheck lists the kernel verdicts that contradicted the policies.
	SelfCheck SelfCheck `json:"selfCheck"`
}

// PodReference identifies a pod.
type PodReference struct {
	Namespace string `json:"namespace"`
	Name      string `json:"name"`
	UID       string `json:"uid"`
}

// Device is the node's WireGuard device.
type Device struct {
	Name string `json:"name"`
	// Kind is "kernel" or "userspace" (wireguard-go).
	Kind string `json:"kind"`
	// MTU is the size of the largest pod packet that fits into the tunnel.
	MTU int `json:"mtu"`
	// Port is the UDP port on which the device listens.
	Port      int    `json:"port"`
	PublicKey string `json:"publicKey"`
}

// Claim describes the node's signed advertisement of its WireGuard keys and endpoints.
type Claim struct {
	// SigningKey is the public key with which peers verify the node's claims.
	SigningKey string `json:"signingKey"`
	// Epoch is the claim's sequence number. It is zero until the first claim is signed.
	Epoch uint64 `json:"epoch"`
}

// Gossip describes the encryption keys and drop counters of the gossip protocol.
type Gossip struct {
	// Keys lists the fingerprints of the gossip keys. The first key encrypts outgoing messages.
	Keys []string `json:"keys,omitempty"`
	// Undecryptable counts the packets and streams that none of the keys could decrypt.
	Undecryptable uint64 `json:"undecryptable"`
	// Dropped counts the gossip traffic that was dropped before it was processed.
	Dropped []DropCount `json:"dropped,omitempty"`
}

// DropCount counts the packets, streams or messages dropped for one cause. Node is the sender, or empty if the traffic
// cannot be attributed to one node.
type DropCount struct {
	Node  string `json:"node,omitempty"`
	Cause string `json:"cause"`
	Count uint64 `json:"count"`
}

// Fingerprint returns a short hash that identifies a gossip key without revealing it.
func Fingerprint(key []byte) string {
	sum := sha256.Sum256(append([]byte("kith gossip key\n"), key...))
	return hex.EncodeToString(sum[:6])
}

// RejectedClaim counts the claims (signed key advertisements) of one node that were rejected for one cause. Node is
// empty for claims whose node name matches no Node object.
type RejectedClaim struct {
	Node  string `json:"node,omitempty"`
	Cause string `json:"cause"`
	Count uint64 `json:"count"`
}

// Member is a node's entry in the gossip membership list, which includes the reporting node.
type Member struct {
	Node    string      `json:"node"`
	Address netip.Addr  `json:"address"`
	State   MemberState `json:"state"`
}

// MemberState is a member's liveness according to gossip.
type MemberState string

// The states of a member. Unknown means that the Node object exists but gossip has not seen the node.
const (
	Alive   MemberState = "alive"
	Suspect MemberState = "suspect"
	Dead    MemberState = "dead"
	Left    MemberState = "left"
	Unknown MemberState = "unknown"
)

// Keys describes the rotation state of the node's WireGuard keys.
type Keys struct {
	Generation uint32 `json:"generation"`
	// Settled is the latest key generation that the node has started to use with all live nodes.
	Settled uint32 `json:"settled"`
	// Rotated is when the node last generated a key, or zero if that is unknown. Generation also rises without a new
	// key, when the node catches up with the others.
	Rotated time.Time `json:"rotated"`
	// Next is when the next rotation is due. It is zero if keys are rotated only on request.
	Next time.Time `json:"next"`
	// Requested is the generation that an operator requested on this node, or zero once the node has reached it.
	Requested uint32 `json:"requested,omitempty"`
	// WaitsFor lists the nodes that are delaying a rotation that is due.
	WaitsFor []string `json:"waitsFor,omitempty"`
}

// Rotation is the response to POST RotatePath. It contains the requested key generation.
type Rotation struct {
	Generation uint32 `json:"generation"`
}

// Peer is a remote node's WireGuard peer. Each node has two WireGuard devices (lanes). RxBytes and TxBytes are totals
// over both devices. The key, endpoint and handshake belong to the device on which the reporting node currently sends.
type Peer struct {
	Node string `json:"node"`
	Lane int    `json:"lane"`
	// PresharedKey is the negotiation state of the lane's preshared key: "agreed", "pending", "declined" (by the peer)
	// or "off" (disabled on the reporting node).
	PresharedKey string `json:"presharedKey"`

	PublicKey  string         `json:"publicKey"`
	Endpoint   netip.AddrPort `json:"endpoint"`
	AllowedIPs []netip.Prefix `json:"allowedIPs"`
	// LastHandshake is zero until the first handshake completes.
	LastHandshake time.Time `json:"lastHandshake"`
	RxBytes       int64     `json:"rxBytes"`
	TxBytes       int64     `json:"txBytes"`
	// Lanes has the byte counts of each of the two WireGuard devices, since that device last got new keys.
	Lanes []ByteCounts `json:"lanes"`

	// Site is the value of the node's site label.
	Site string `json:"site,omitempty"`
	// Via is the hub that relays the tunnel; empty if the path is direct.
	Via string `json:"via,omitempty"`
	// NodeTrafficEncrypted reports whether traffic to all of the peer's addresses uses the tunnel, except on exempt
	// ports.
	NodeTrafficEncrypted bool `json:"nodeTrafficEncrypted,omitempty"`
	// PodsToNodeEncrypted reports whether the connections of this node's pods to all of the peer's addresses use the
	// tunnel or a VPN device, except on exempt ports. NodeTrafficEncrypted implies it.
	PodsToNodeEncrypted bool `json:"podsToNodeEncrypted,omitempty"`
}

// ByteCounts counts received and transmitted bytes.
type ByteCounts struct {
	RxBytes int64 `json:"rxBytes"`
	TxBytes int64 `json:"txBytes"`
}

// TunnelPath describes the path to another node, as measured by probes.
type TunnelPath struct {
	Node string `json:"node"`
	// RoundTrip is the smoothed round-trip time. It is zero until the first probe reply.
	RoundTrip time.Duration `json:"roundTripNanoseconds"`
	// Loss is the fraction of recent probes that got no reply, from 0 to 1.
	Loss float64 `json:"loss"`
	// MTU is the confirmed path MTU, or zero if it is not known yet.
	MTU int `json:"mtu"`
	// SilentSince is when the node stopped replying to probes. It is zero while the node replies.
	SilentSince time.Time `json:"silentSince,omitzero"`
	// PeerRecreated is when the WireGuard peer was last recreated because it was unresponsive, or zero if it never was.
	PeerRecreated time.Time `json:"peerRemade,omitzero"`
}

// ApplyStats summarizes the nftables transactions since the agent started.
type ApplyStats struct {
	// At is when the last transaction was applied, or zero if there has been none.
	At       time.Time     `json:"at"`
	Duration time.Duration `json:"durationNanoseconds"`
	// Writes counts the objects (chains, rules, elements) that all transactions changed.
	Writes       uint64 `json:"writes"`
	Transactions uint64 `json:"transactions"`
	// Error is the error of the last transaction, or empty if it succeeded.
	Error string `json:"error,omitempty"`
}

// EnforcementWindow is the time window during which a policy is enforced. A zero From or Until means no limit on that
// side.
type EnforcementWindow struct {
	Policy string    `json:"policy"`
	From   time.Time `json:"from,omitzero"`
	Until  time.Time `json:"until,omitzero"`
}

// Audit describes the policies in audit mode. Policies is their number. Denied counts how often enforcing them would
// have denied traffic that was allowed, and Allowed counts the reverse.
type Audit struct {
	// Windows lists the enforcement windows of all policies that have one. Clock is the current time on the node,
	// with which the report's other times must be compared.
	Windows  []EnforcementWindow `json:"terms,omitempty"`
	Clock    time.Time           `json:"clock,omitzero"`
	Policies int                 `json:"policies"`
	Denied   uint64              `json:"denied"`
	Allowed  uint64              `json:"allowed"`
}

// SelfCheck records where the kernel's state or verdicts have differed from the policies since the agent started.
type SelfCheck struct {
	// Disagreements counts the connections and denied packets whose verdict was still wrong when re-examined.
	Disagreements uint64 `json:"disagreements"`
	// Repairs counts how often the agent repaired its nftables table after another process had changed it.
	Repairs uint64 `json:"undone"`
	// Recent lists the most recent disagreements, without duplicates.
	Recent []Disagreement `json:"kept,omitempty"`
}

// Disagreement is a connection on which the kernel's verdict was the opposite of the policies' verdict.
type Disagreement struct {
	First time.Time `json:"first"`
	Last  time.Time `json:"last"`
	Count uint64    `json:"count"`
	// Source and Destination are endpoints in the syntax that `kith why` accepts.
	Source      string `json:"source"`
	Destination string `json:"destination"`
	Protocol    string `json:"protocol"`
	// Direction is where the verdicts differ: "egress" or "ingress".
	Direction string `json:"end"`
	// KernelVerdict and PolicyVerdict are "allowed" or "denied".
	KernelVerdict string `json:"kernel"`
	PolicyVerdict string `json:"specified"`
	// Rule names the hook, chain and rule that drop the connection.
	Rule string `json:"rule,omitempty"`
	// Reason explains the policies' verdict.
	Reason string `json:"reason"`
	// RulesAgree reports whether the ruleset read back from the kernel gives the same verdict as the policies.
	RulesAgree bool `json:"rulesAgree,omitempty"`
	// Inputs describes, in human-readable form, the pods, namespaces and policies that determined the verdict.
	Inputs []string `json:"inputs,omitempty"`
}
