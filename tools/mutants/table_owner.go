package main

// tableOwnerMutants returns faults that let another process change the nftables table, or that delete it when the agent
// exits.
func tableOwnerMutants() []mutant {
	const file, pkg = "policy/nft/owner.go", "./policy/internal/datapathtest"
	return []mutant{
		{
			name: "another process can flush the table", file: file, tags: kernelTag,
			right: "ownedTableFlags = flagOwner | flagPersist", wrong: "ownedTableFlags  = flagPersist", pkg: pkg, test: "TestOtherProcessesCannotChangeOwnedTable/IPv4", says: "a denied packet arrived",
		},
		{
			name: "the table is deleted when its owner exits", file: file, tags: kernelTag,
			right: "ownedTableFlags = flagOwner | flagPersist", wrong: "ownedTableFlags  = flagOwner", pkg: pkg, test: "TestOtherProcessesCannotChangeOwnedTable/IPv4", says: "a denied packet arrived after the owner exited",
		},
		{
			name: "a new agent does not take ownership of the table", file: file, tags: kernelTag,
			right: "if !t.socket.recordTableFlags(flags & ownedTableFlags) {", wrong: "if t.socket.recordTableFlags(flags & ownedTableFlags); true {",
			pkg: pkg, test: "TestOtherProcessesCannotChangeOwnedTable/IPv4", says: "flush ruleset deleted the next owner's table",
		},
	}
}
