package main

func lintInvocations() []invocation {
	const lint = "policy lint -o json -f "
	return []invocation{
		{args: lint + "pods.yaml -f policy.yaml", since: v060},
		{args: lint + "pods.yaml -f cilium.yaml", since: v060},
		{args: lint + "invalid.yaml", since: v060, isRefused: true},
		{args: lint + "lint/denied", since: v060},
		{args: lint + "lint/denied -f cilium.yaml", since: v060},
		{args: lint + "lint/denied -f lint/encrypted", since: v070},
		{args: lint + "lint/denied -f lint/route.yaml", since: v060, corrections: []correction{{
			until: v070, differences: []string{"$.findings"},
			wrongResult: "The fix for a neighbor hid that the route was denied too.",
		}}},
		{args: lint + "lint/denied -f lint/dangling", since: v060, corrections: []correction{{
			until: v070, differences: []string{"exit 2 became 1"},
			wrongResult: "A path that could not be read ended the run.",
		}}},
		{args: "policy lint -f lint/no-objects", since: v060, isRefused: true, corrections: []correction{{
			until: v070, differences: []string{"exit 0 became 2"},
			wrongResult: "A directory without any manifest had no findings.",
		}}},
	}
}
