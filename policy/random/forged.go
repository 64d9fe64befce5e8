package random

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
)

// PodsWithForgedIPs returns the cluster's pods, with Node set from the pod CIDRs, followed by some forged pods. A
// forged pod simulates IP spoofing: it has the IPs of a real pod and a later creation time, but is on a different node
// or on no node.
func PodsWithForgedIPs(r *rand.Rand, c policy.Cluster) []identity.Pod {
	s := generator{r}
	pods := make([]identity.Pod, 0, 2*len(c.Pods))
	for _, p := range c.Pods {
		for _, n := range c.Nodes {
			if len(p.Addresses) > 0 && inPodCIDR(n, p.Addresses[0]) {
				p.Node = n.Name
			}
		}
		pods = append(pods, p)
	}
	for i := range 1 + s.IntN(len(c.Pods)) {
		victim := pickRandom(s, pods[:len(c.Pods)])
		p := identity.Pod{
			Namespace: pickRandom(s, c.Namespaces).Name, Name: fmt.Sprintf("forged%d", i), UID: fmt.Sprintf("f%d", i),
			Created: time.Unix(2000, 0), Labels: s.randomLabels("app", "role"), Ports: victim.Ports, Addresses: victim.Addresses,
		}
		if s.IntN(3) > 0 {
			p.Node = pickRandom(s, c.Nodes).Name
		}
		if p.Node == victim.Node {
			p.Node = ""
		}
		pods = append(pods, p)
	}
	return pods
}
