package main

func suggestInvocations() []invocation {
	const suggest = "policy suggest -f pods.yaml "
	return []invocation{
		{args: suggest + "shop/db --ingress --flows flows.json -o yaml"},
		{args: suggest + "shop/db --ingress --flows flows.json -f firewall-placeholder.yaml -o yaml"},
		{args: suggest + "shop/web --egress --flows flows.json -o json"},
		{args: suggest + "shop/web --ingress --flows flows.json -o yaml"},
		{args: suggest + "shop --allow-gaps --flows flows.json -o yaml"},
		{args: suggest + "shop/web --ingress --flows flows-partners.json -o yaml"},
		{args: suggest + "shop/web --ingress --flows flows-public.json -o yaml"},
		{args: suggest + "shop/none --flows flows.json", isRefused: true},
	}
}
