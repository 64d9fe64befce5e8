package main

func checkInvocations() []invocation {
	const check = "policy check -o json -f pods.yaml -f egress.yaml "
	return []invocation{
		{args: check + "--from shop/web --to shop/db --port 5432"},
		{args: check + "--from shop/web --to shop/db --port 5432,80 -f admin.yaml"},
		{args: check + "--from shop/web --to shop/db --port 5432 -f firewall-placeholder.yaml", corrections: refusedPlaceholder()},
		{args: check + "--from 203.0.113.7 --to shop/db --port 5432"},
		{args: check + "--from shop/web --to shop/none --port 80", isRefused: true},
		{args: check + "--from shop/web --to shop/svc/sql --port 54", since: v030},
		{args: check + "--from shop/web --to shop/svc/peers --port 54", since: v030, corrections: []correction{{
			until: v040, differences: []string{"$.port", "$.verdict", "$.ingress.verdict", "$.ingress.policy", "$.ingress.rule"},
			wrongResult: "A headless Service's port was translated to its targetPort, which no proxy does.",
		}}},
		{args: check + "--from shop/web --to example.com --port 443", since: v030},
		{args: check + "--from shop/web --to api-server --port 443", since: v030, corrections: []correction{{
			until: v030, differences: []string{"$.port"},
			wrongResult: "The result had the Service's port, although policies see the endpoint's.",
		}}},
	}
}

func refusedPlaceholder() []correction {
	return []correction{{
		since: v050, until: v050, differences: []string{"exit 2 became 0"},
		wrongResult: "A placeholder was refused in a NodeFirewall, which the command does not evaluate.",
	}}
}
