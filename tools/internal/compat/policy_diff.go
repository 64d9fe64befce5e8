package main

func diffInvocations() []invocation {
	const diff = "policy diff -o json "
	return []invocation{
		{args: diff + "policy.yaml policy.yaml -f pods.yaml", since: v010},
		{args: diff + "policy.yaml wider.yaml -f pods.yaml", since: v010},
		{args: diff + "policy.yaml wider.yaml", since: v020},
		{args: diff + "policy.yaml egress.yaml -f pods.yaml", since: v010, corrections: []correction{{
			until: v040, differences: []string{"$.changes"},
			wrongResult: "The lost egress to namespaces outside the input was omitted.",
		}}},
		{args: diff + "empty.yaml admin.yaml -f pods.yaml --flows flows.json", since: v010, corrections: []correction{{
			until: v010, differences: []string{"$.changes"},
			wrongResult: "The change for pods outside the input was omitted.",
		}}},
		{args: diff + "empty.yaml gateway.yaml -f pods.yaml", since: v030, corrections: []correction{{
			until: v040, differences: []string{"exit 0 became 1", "$.changes", "$.omitted"},
			wrongResult: "A new EgressGateway did not count as a change.",
		}}},
		{args: diff + "empty.yaml firewall.yaml -f pods.yaml", since: v030},
		{args: diff + "policy.yaml invalid.yaml -f pods.yaml", since: v010, isRefused: true},
		{args: diff + "empty.yaml policy.yaml", since: v050},
		{args: diff + "invalid.yaml policy.yaml -f pods.yaml", since: v010, corrections: []correction{{
			until: v050, differences: []string{"exit 2 became 1"},
			wrongResult: "A change that repaired an invalid policy failed.",
		}, {
			since: v060, until: v060, differences: []string{"$.changes", "$.omitted[]"},
			wrongResult: "An old policy that the API server rejects counted as enforced.",
		}}},
		{args: diff + "unknown-field.yaml empty.yaml -f pods.yaml", since: v060, corrections: []correction{{
			since: v070, until: v070, differences: []string{"exit 0 became 1", "$.changes", "$.omitted[]"},
			wrongResult: "An old policy with an unknown field counted as absent, so its deletion passed.",
		}, {
			since: v060, until: v060, differences: []string{"$.omitted[]"},
			wrongResult: "The report did not say that the API server drops an unknown field.",
		}}},
		{args: diff + "firewall-placeholder.yaml firewall.yaml -f pods.yaml", since: v030, isRefused: true, corrections: []correction{{
			since: v060, until: v060, differences: []string{"exit 0 became 2", "$.changes", "$.omitted"},
			wrongResult: "An old NodeFirewall with a placeholder was compared as if the field were empty.",
		}}},
		{args: diff + "service-5432.yaml service-5433.yaml -f pods.yaml", since: v010},
		{args: diff + "service-5432.yaml service-5433.yaml -f pods.yaml -f policy.yaml", since: v010, corrections: []correction{{
			until: v050, differences: []string{"exit 0 became 1", "$.changes"},
			wrongResult: "Moving a Service's targetPort to a denied port did not count as a change.",
		}}},
		{args: diff + "service-5432.yaml service-5433.yaml -f policy.yaml -f cilium.yaml", since: v020, corrections: []correction{{
			until: v050, differences: []string{"$.omitted"},
			wrongResult: "A new targetPort of a Service whose pods are not in the input was not listed as omitted.",
		}}},
		{args: diff + "cilium.yaml ../testdata/cilium.yaml -f pods.yaml", since: v020, corrections: []correction{{
			until: v050, differences: []string{"$.omitted"},
			wrongResult: "An unchanged object that is not evaluated was listed twice.",
		}}},
	}
}
