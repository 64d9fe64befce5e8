// Package compile builds a node's nftables ruleset from policies, identities and the pods attached to the node.
//
// Input: pods, namespaces, policies, attachments and the nodes' address ranges, which a Compiler takes incrementally.
// Output: a ruleset.Ruleset, or a ruleset.Transaction with the changes since the previous one.
//
// A Compiler's update methods only record changes. Commit and Ruleset then pass them through these parts:
//
//	attachments         policies, time     pods, namespaces
//	     │                    │                   │
//	     │                    ▼                   ▼
//	     │               policyStore       identity.Table
//	     │                    │                   │
//	     ▼           acquires ▼                   ▼
//	attachmentManager ─► chainManager         peerIndex: the identities that each selector matches
//	     │                    │                   │
//	     │                    ▼                   │
//	     │               groupCompiler ◄──────────┤
//	     │                │        │ rule groups  │
//	     ▼                ▼        ▼              │
//	entryChainPool    listPool   setFiller ◄──────┘
//	     │                │        │   │ selected identities        Network, limits, path MTUs
//	     │                │        │   ▼                                 │
//	     │                │        │  identityMapper                     ▼
//	     │                │        │   │                  networkWriter, rateLimitWriter, pathMTUWriter
//	     ▼                ▼        ▼   ▼                                 ▼
//	desiredRuleset, which starts with the fixed chains of package base ─────► Ruleset, Transaction
//
// The parts own these objects of the table, which docs/design/ruleset.md describes:
//   - attachmentManager: the elements that open a pod's interface and select its entry chains.
//   - entryChainPool: the entry chains (tiers_…), timed chains (timed_…) and chains of the first pass (newest_…).
//   - chainManager: the policy chains (in_…, admin_eg_…) and their subchains, from groupCompiler's rule groups.
//   - listPool: the immutable sets of IP ranges and ports (net4_…, ports_…).
//   - setFiller: the policy chains' sets of identities and named ports.
//   - domainChainPool, through setFiller: the chains (domains_…, domainports_…) and dynamic sets of FQDN rules.
//   - identityMapper: the maps from pod IP to identity number.
//   - networkWriter: the sets of node addresses, exceptions to the guards, and the chains of node encryption and of
//     egress gateways.
//   - gatewayPodWriter: the sets of pods that EgressGateways select (gatewaypods4…).
//   - rateLimitWriter and pathMTUWriter: the chains limit_… and proved4_…, with their elements.
//
// Invariants:
//   - The ruleset does not depend on the order of events, and unchanged input yields an empty Transaction. The
//     exception is a deleted pod's closing period; see SetClosingPeriod.
//   - For every flow, the ruleset gives the same verdict as policy.Decide. While labels are pending, both versions of
//     the labels must allow the flow. The tests of policy/sim check this.
//   - A pod's interface is not opened before its policy chains exist.
//   - A new pod with a known identity adds one map element per IP.
//
// Out of scope: talking to the kernel (policy/nft).
package compile
