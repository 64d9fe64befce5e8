package main

// tableOwnerMutants returns faults that let another process change the nftables table, or that delete it when the agent
// exits.
func tableOwnerMutants() []mutant {
	const file, pkg = "policy/nft/owner.go", "./policy/internal/datapathtest"
	return []mutant{
		{
			name: "another process can flush the table", file: file, tags: kernelTag,
			right: "ownedTableFlags  = tableFlagOwner | tableFlagPersist", wrong: "ownedTableFlags  = tableFlagPersist", pkg: pkg, test: "TestOtherProcessesCannotChangeOwnedTable/IPv4", wantOutput: "a denied packet arrived",
		},
		{
			name: "the table is deleted when its owner exits", file: file, tags: kernelTag,
			right: "ownedTableFlags  = tableFlagOwner | tableFlagPersist", wrong: "ownedTableFlags  = tableFlagOwner", pkg: pkg, test: "TestOtherProcessesCannotChangeOwnedTable/IPv4", wantOutput: "a denied packet arrived after the owner exited",
		},
		{
			name: "a new agent does not take ownership of the table", file: file, tags: kernelTag,
			right: "if !t.writeSocket.recordTableFlags(flags & ownedTableFlags) {", wrong: "if t.writeSocket.recordTableFlags(flags & ownedTableFlags); true {",
			pkg: pkg, test: "TestOtherProcessesCannotChangeOwnedTable/IPv4", wantOutput: "flush ruleset deleted the next owner's table",
		},
	}
}
