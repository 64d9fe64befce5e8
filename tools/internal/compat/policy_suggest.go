package main

func suggestInvocations() []invocation {
	const suggest = "policy suggest -f pods.yaml "
	return []invocation{
		{args: suggest + "shop/db --ingress --flows flows.json -o yaml", since: v010},
		{args: suggest + "shop/db --ingress --flows flows.json -f firewall-placeholder.yaml -o yaml", since: v010, corrections: refusedPlaceholder()},
		{args: suggest + "shop/web --egress --flows flows.json -o json", since: v010},
		{args: suggest + "shop/web --ingress --flows flows.json -o yaml", since: v010, corrections: []correction{{
			until: v030, differences: []string{"exit 0 became 1"},
			wrongResult: "A rule for one client on the internet counted as complete, although it denies a public port's other clients.",
		}}},
		{args: suggest + "shop --allow-gaps --flows flows.json -o yaml", since: v030, corrections: []correction{{
			since: v040, until: v040, differences: []string{"exit 1 became 0"},
			wrongResult: "An undecided rule failed the command despite --allow-gaps.",
		}}},
		{args: suggest + "shop/web --ingress --flows flows-partners.json -o yaml", since: v010, corrections: []correction{{
			until: v030, differences: []string{"lines"},
			wrongResult: "A public port admitted only the clients that had been recorded.",
		}, {
			until: v040, differences: []string{"exit 0 became 1"},
			wrongResult: "The rule counted as complete, although records cannot tell four partners from a public port.",
		}}},
		{args: suggest + "shop/web --ingress --flows flows-public.json -o yaml", since: v010, corrections: []correction{{
			until: v030, differences: []string{"lines"},
			wrongResult: "A public port admitted only the clients that had been recorded.",
		}, {
			since: v050, until: v050, differences: []string{"exit 1 became 0"},
			wrongResult: "A port with clients in many networks was undecided, as if they were a few partners.",
		}}},
		{args: suggest + "shop/none --flows flows.json", since: v010, isRefused: true},
	}
}
