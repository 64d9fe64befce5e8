package main

func lintInvocations() []invocation {
	const lint = "policy lint -o json -f "
	return []invocation{
		{args: lint + "pods.yaml -f policy.yaml"},
		{args: lint + "pods.yaml -f cilium.yaml"},
		{args: lint + "invalid.yaml", isRefused: true},
		{args: lint + "pods.yaml -f host-bits.yaml", isRefused: true},
		{args: lint + "lint/denied"},
		{args: lint + "lint/denied -f cilium.yaml"},
		{args: lint + "lint/denied -f lint/encrypted"},
		{args: lint + "lint/denied -f lint/route.yaml"},
		{args: lint + "lint/denied -f lint/dangling"},
		{args: "policy lint -f lint/no-objects", isRefused: true},
	}
}
