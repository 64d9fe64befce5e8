package demo

import "path"

// policyRef identifies a NetworkPolicy. Its manifest is manifests/NAME.yaml.
type policy struct{ namespace, name string }

// step is a set of policy changes and the connectivity expected after them. All traffic is expected to be allowed
// unless an expectation matches it; the last matching expectation wins.
type step struct {
	title       string
	remove, add []policy
	rules       []rule
}

// expectation specifies the verdict for traffic whose source and destination match the from and to patterns.
type rule struct {
	effect   effect
	from, to string
}

type effect string

const (
	opens  effect = "opens"
	closes effect = "closes"
)

func (s step) opens(from, to string) bool {
	open := true
	for _, r := range s.rules {
		if matches(r.from, from) && matches(r.to, to) {
			open = r.effect == opens
		}
	}
	return open
}

func matches(pattern, name string) bool {
	ok, err := path.Match(pattern, name)
	return pattern == "*" || (err == nil && ok)
}

// steps returns the demo's steps in order. The pattern "default/hello*" matches both the pod and its Service.
func steps() []step {
	var (
		denyAll       = policy{"shop", "deny-all"}
		defaultDeny   = policy{"shop", "default-deny"}
		apiAllow      = policy{"shop", "api-allow"}
		coffeeEgress  = policy{"shop", "coffee-egress"}
		allowHello    = policy{"default", "allow-hello"}
		helloFromShop = policy{"default", "hello-from-shop"}

		nobodyToHello = rule{closes, "*", "default/hello*"}
		helloToItself = rule{opens, "default/hello", "default/hello:80"} // a pod can always reach itself
		curlToHello   = rule{opens, "default/curl", "default/hello*"}
		shopToHello   = rule{opens, "shop/*", "default/hello*"}
		nobodyToAPI   = rule{closes, "*", "shop/api"}
		coffeeToAPI   = rule{opens, "shop/coffee", "shop/api"}
		nobodyToShop  = rule{closes, "*", "shop/*"}
		shopToNobody  = rule{closes, "shop/*", "*"}
	)
	return []step{
		{title: "no policy: all traffic is allowed"},
		{title: "deny-all: all ingress to shop is denied", add: []policy{denyAll},
			rules: []rule{nobodyToShop}},
		{title: "default-deny for both directions: egress from shop is denied too", remove: []policy{denyAll}, add: []policy{defaultDeny},
			rules: []rule{nobodyToShop, shopToNobody}},
		{title: "api-allow alone: only app: coffeeshop reaches the api", remove: []policy{defaultDeny}, add: []policy{apiAllow},
			rules: []rule{nobodyToAPI, coffeeToAPI}},
		{title: "egress is needed too: under default-deny, api-allow allows the api's ingress, not coffee's egress", add: []policy{defaultDeny},
			rules: []rule{nobodyToShop, shopToNobody}},
		{title: "coffee-egress allows coffee's egress", add: []policy{coffeeEgress},
			rules: []rule{nobodyToShop, shopToNobody, coffeeToAPI}},
		{title: "allow-hello: only run: curl reaches hello, on the named port, also by the Service", remove: []policy{defaultDeny, apiAllow, coffeeEgress},
			add: []policy{allowHello}, rules: []rule{nobodyToHello, helloToItself, curlToHello}},
		{title: "policies are additive: hello-from-shop", add: []policy{helloFromShop},
			rules: []rule{nobodyToHello, helloToItself, curlToHello, shopToHello}},
		{title: "the second policy without the first", remove: []policy{allowHello},
			rules: []rule{nobodyToHello, helloToItself, shopToHello}},
		{title: "the other order gives the same result", add: []policy{allowHello},
			rules: []rule{nobodyToHello, helloToItself, curlToHello, shopToHello}},
		{title: "all policies deleted: all traffic is allowed again", remove: []policy{allowHello, helloFromShop}},
	}
}
