package main

func checkInvocations() []invocation {
	const check = "policy check -o json -f pods.yaml -f egress.yaml "
	return []invocation{
		{args: check + "--from shop/web --to shop/db --port 5432"},
		{args: check + "--from shop/web --to shop/db --port 5432,80 -f admin.yaml"},
		{args: check + "--from shop/web --to shop/db --port 5432 -f firewall-placeholder.yaml"},
		{args: check + "--from 203.0.113.7 --to shop/db --port 5432"},
		{args: check + "--from shop/web --to shop/none --port 80", isRefused: true},
		{args: check + "--from shop/web --to shop/svc/sql --port 54"},
		{args: check + "--from shop/web --to shop/svc/peers --port 54"},
		{args: check + "--from shop/web --to example.com --port 443"},
		{args: check + "--from shop/web --to api-server --port 443"},
	}
}
