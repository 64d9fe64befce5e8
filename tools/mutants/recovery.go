package main

// recoveryMutants returns faults that keep a node from recovering after a loss of state, or give it pods too early.
func recoveryMutants() []mutant {
	return []mutant{
		{
			name: "a damaged IPAM journal stops the agent", file: "cni/ipam/recover.go",
			right: "if errors.Is(err, errNewerFormat) {", wrong: "if err != nil {",
			pkg: "./cni/ipam", test: "TestRecoveryReplacesOnlyCorruptJournals",
		},
		{
			name: "a damaged key file stops the agent", file: "agent/staterecovery/staterecovery.go",
			right: "errors.Is(err, wireguard.ErrInvalidKeyFile)", wrong: "false",
			pkg: "./agent/staterecovery", test: "TestDamagedStateFileIsKeptReplacedAndReported",
		},
		{
			name: "a deleted gossip Secret goes unnoticed", file: "overlay/kube/gossip_keys.go",
			right: "deleted.Notify()", wrong: "",
			pkg: "./overlay/kube", test: "TestDeletedGossipSecretIsRestored",
		},
		{
			name: "a reinstalled node does not notice its new key", file: "overlay/kube/replaced_key.go",
			right: "published != own.String()", wrong: "false",
			pkg: "./overlay/kube", test: "TestReplacedKeyIsRememberedAcrossRestartsUntilConfirmed",
		},
		{
			name: "a reinstalled node takes pods before its peers respond", file: "agent/mesh_key_acceptance.go",
			right: "2*responded > peers", wrong: "responded >= 0",
			pkg: "./agent", test: "TestNewSigningKeyNeedsResponsesFromMostPeers",
		},
		{
			name: "an agent is ready without its firewall", file: "policy/nodefirewall/controller/boot.go",
			right: "s.err != nil && c.inUse(s)", wrong: "false",
			pkg: "./policy/nodefirewall/controller", test: "TestNodeIsNotReadyWhileItsFirewallCannotBeWritten",
		},
	}
}
