package main

func convertInvocations() []invocation {
	const convert = "policy convert "
	return []invocation{
		{args: convert + "-f cilium.yaml", since: v020, corrections: []correction{{
			until: v020, differences: []string{"lines"},
			wrongResult: "A peer named the policy's namespace, which is equivalent only until the policy moves to another.",
		}}},
		{args: convert + "-f cilium.yaml -o json", since: v030},
		{args: convert + "-f calico.yaml", since: v020, corrections: []correction{{
			until: v020, differences: []string{"lines"},
			wrongResult: "A peer named the policy's namespace, which is equivalent only until the policy moves to another.",
		}}},
		{args: convert + "-f cilium-http.yaml -o json", since: v030},
		{args: convert + "-f cilium-http.yaml --allow-wider layer7", since: v030},
	}
}
