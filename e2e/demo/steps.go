package demo

import "path"

// policyRef identifies a NetworkPolicy. Its manifest is manifests/NAME.yaml.
type policyRef struct{ namespace, name string }

// step is a set of policy changes and the connectivity expected after them. All traffic is expected to be allowed
// unless an expectation matches it; the last matching expectation wins.
type step struct {
	title        string
	remove, add  []policyRef
	expectations []expectation
}

// expectation specifies the verdict for traffic whose source and destination match the from and to patterns.
type expectation struct {
	verdict  verdict
	from, to string
}

type verdict string

const (
	allowed verdict = "opens"
	denied  verdict = "closes"
)

func (s step) expectsAllowed(from, to string) bool {
	open := true
	for _, r := range s.expectations {
		if matchesPattern(r.from, from) && matchesPattern(r.to, to) {
			open = r.verdict == allowed
		}
	}
	return open
}

func matchesPattern(pattern, name string) bool {
	ok, err := path.Match(pattern, name)
	return pattern == "*" || (err == nil && ok)
}

// steps returns the demo's steps in order. The pattern "default/hello*" matches both the pod and its Service.
func steps() []step {
	var (
		denyAll       = policyRef{"shop", "deny-all"}
		defaultDeny   = policyRef{"shop", "default-deny"}
		apiAllow      = policyRef{"shop", "api-allow"}
		coffeeEgress  = policyRef{"shop", "coffee-egress"}
		allowHello    = policyRef{"default", "allow-hello"}
		helloFromShop = policyRef{"default", "hello-from-shop"}

		nobodyToHello = expectation{denied, "*", "default/hello*"}
		helloToItself = expectation{allowed, "default/hello", "default/hello:80"} // a pod can always reach itself
		curlToHello   = expectation{allowed, "default/curl", "default/hello*"}
		shopToHello   = expectation{allowed, "shop/*", "default/hello*"}
		nobodyToAPI   = expectation{denied, "*", "shop/api"}
		coffeeToAPI   = expectation{allowed, "shop/coffee", "shop/api"}
		nobodyToShop  = expectation{denied, "*", "shop/*"}
		shopToNobody  = expectation{denied, "shop/*", "*"}
	)
	return []step{
		{title: "no policy: all traffic is allowed"},
		{title: "deny-all: all ingress to shop is denied", add: []policyRef{denyAll},
			expectations: []expectation{nobodyToShop}},
		{title: "default-deny for both directions: egress from shop is denied too", remove: []policyRef{denyAll}, add: []policyRef{defaultDeny},
			expectations: []expectation{nobodyToShop, shopToNobody}},
		{title: "api-allow alone: only app: coffeeshop reaches the api", remove: []policyRef{defaultDeny}, add: []policyRef{apiAllow},
			expectations: []expectation{nobodyToAPI, coffeeToAPI}},
		{title: "egress is needed too: under default-deny, api-allow allows the api's ingress, not coffee's egress", add: []policyRef{defaultDeny},
			expectations: []expectation{nobodyToShop, shopToNobody}},
		{title: "coffee-egress allows coffee's egress", add: []policyRef{coffeeEgress},
			expectations: []expectation{nobodyToShop, shopToNobody, coffeeToAPI}},
		{title: "allow-hello: only run: curl reaches hello, on the named port, also by the Service", remove: []policyRef{defaultDeny, apiAllow, coffeeEgress},
			add: []policyRef{allowHello}, expectations: []expectation{nobodyToHello, helloToItself, curlToHello}},
		{title: "policies are additive: hello-from-shop", add: []policyRef{helloFromShop},
			expectations: []expectation{nobodyToHello, helloToItself, curlToHello, shopToHello}},
		{title: "the second policy without the first", remove: []policyRef{allowHello},
			expectations: []expectation{nobodyToHello, helloToItself, shopToHello}},
		{title: "the other order gives the same result", add: []policyRef{allowHello},
			expectations: []expectation{nobodyToHello, helloToItself, curlToHello, shopToHello}},
		{title: "all policies deleted: all traffic is allowed again", remove: []policyRef{allowHello, helloFromShop}},
	}
}
