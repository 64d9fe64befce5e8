package agentapi

// CodeLaneStalled means that one of the two WireGuard devices delivers no data to or from a node, while the other does.
// It is a warning if traffic has moved to the other device, and otherwise an error.
const CodeLaneStalled Code = "LaneStalled"

// CodePresharedKeyMissing means that traffic to a node has no preshared key, although neither node is known to have
// preshared keys disabled.
const CodePresharedKeyMissing Code = "PresharedKeyMissing"
