package main

func matrixInvocations() []invocation {
	const matrix = "policy matrix -f pods.yaml "
	return []invocation{
		{args: matrix + "-f policy.yaml -o json", corrections: []correction{{
			until: firstBuild, differences: []string{"$[].ingress.tier"},
			wrongResult: "A pod's connection to its own IP was attributed to a policy tier, although it never leaves the pod.",
		}}},
		{args: matrix + "-f egress.yaml -f workload.yaml --ports 5432,53/UDP -o list"},
		{args: matrix + "-f policy.yaml -f admin.yaml --from shop --to app=db -o json", corrections: []correction{{
			until: firstBuild, differences: []string{"$[].ingress.tier"},
			wrongResult: "A pod's connection to its own IP was attributed to a policy tier, although it never leaves the pod.",
		}}},
		{args: matrix + "-f policy.yaml -f gateway.yaml -o list", corrections: []correction{{
			since: v040, until: v040, differences: []string{"lines"},
			wrongResult: "The list ended with a comment, which scripts read as a cell.",
		}}},
		{args: matrix + "-f policy.yaml -f firewall-placeholder.yaml", corrections: refusedPlaceholder()},
		{args: matrix + "-f policy.yaml -f firewall-invalid.yaml", isRefused: true, corrections: []correction{{
			until: v040, differences: []string{"exit 0 became 2"},
			wrongResult: "A NodeFirewall with an invalid CIDR was accepted.",
		}}},
		{args: matrix + "-f invalid.yaml -o json", isRefused: true},
		{args: matrix + "-f policy.yaml --expect expected.txt -o json"},
		{args: matrix + "-f policy.yaml -f admin.yaml --expect expected.txt -o json", corrections: []correction{{
			until: firstBuild, differences: []string{"$"},
			wrongResult: "A pod's connection to its own IP was denied, although it never leaves the pod.",
		}}},
		{args: matrix + "-f wider.yaml --expect expected.txt", corrections: []correction{{
			until: v040, differences: []string{"exit 0 became 1"},
			wrongResult: "A line that denies all ports held although ports 5433 to 6000 were open.",
		}}},
		{args: matrix + "-f policy.yaml --expect expected-ip.txt", corrections: []correction{{
			until: v040, differences: []string{"exit 1 became 0"},
			wrongResult: "A true line about an IP counted as a difference.",
		}}},
	}
}
