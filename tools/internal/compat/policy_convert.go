package main

func convertInvocations() []invocation {
	const convert = "policy convert "
	return []invocation{
		{args: convert + "-f cilium.yaml"},
		{args: convert + "-f cilium.yaml -o json"},
		{args: convert + "-f calico.yaml"},
		{args: convert + "-f cilium-http.yaml -o json"},
		{args: convert + "-f cilium-http.yaml --allow-wider layer7"},
	}
}
