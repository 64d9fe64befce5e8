package main

func matrixInvocations() []invocation {
	const matrix = "policy matrix -f pods.yaml "
	return []invocation{
		{args: matrix + "-f policy.yaml -o json"},
		{args: matrix + "-f egress.yaml -f workload.yaml --ports 5432,53/UDP -o list"},
		{args: matrix + "-f policy.yaml -f admin.yaml --from shop --to app=db -o json"},
		{args: matrix + "-f policy.yaml -f gateway.yaml -o list"},
		{args: matrix + "-f policy.yaml -f firewall-placeholder.yaml"},
		{args: matrix + "-f policy.yaml -f firewall-invalid.yaml", isRefused: true},
		{args: matrix + "-f invalid.yaml -o json", isRefused: true},
		{args: matrix + "-f policy.yaml --expect expected.txt -o json"},
		{args: matrix + "-f policy.yaml -f admin.yaml --expect expected.txt -o json"},
		{args: matrix + "-f wider.yaml --expect expected.txt"},
		{args: matrix + "-f policy.yaml --expect expected-ip.txt"},
	}
}
