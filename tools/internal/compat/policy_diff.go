package main

func diffInvocations() []invocation {
	const diff = "policy diff -o json "
	return []invocation{
		{args: diff + "policy.yaml policy.yaml -f pods.yaml"},
		{args: diff + "policy.yaml wider.yaml -f pods.yaml"},
		{args: diff + "policy.yaml wider.yaml"},
		{args: diff + "policy.yaml egress.yaml -f pods.yaml"},
		{args: diff + "empty.yaml admin.yaml -f pods.yaml --flows flows.json"},
		{args: diff + "empty.yaml gateway.yaml -f pods.yaml"},
		{args: diff + "empty.yaml firewall.yaml -f pods.yaml"},
		{args: diff + "policy.yaml invalid.yaml -f pods.yaml", isRefused: true},
		{args: diff + "empty.yaml policy.yaml"},
		{args: diff + "invalid.yaml policy.yaml -f pods.yaml"},
		{args: diff + "unknown-field.yaml empty.yaml -f pods.yaml"},
		{args: diff + "firewall-placeholder.yaml firewall.yaml -f pods.yaml", isRefused: true},
		{args: diff + "service-5432.yaml service-5433.yaml -f pods.yaml"},
		{args: diff + "service-5432.yaml service-5433.yaml -f pods.yaml -f policy.yaml"},
		{args: diff + "service-5432.yaml service-5433.yaml -f policy.yaml -f cilium.yaml"},
		{args: diff + "cilium.yaml ../testdata/cilium.yaml -f pods.yaml"},
	}
}
