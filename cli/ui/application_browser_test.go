//go:build browser

package ui

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"

	"github.com/kithnet/kith/policy/flow"
)

// applicationCluster returns a namespace shop with the given connections, each written as CLIENT>SERVER:PORT. Every
// workload also uses DNS, and is scraped by Prometheus. A connection that starts with ! is denied.
func applicationCluster(connections ...string) *fakeCluster {
	c := &fakeCluster{liveFlows: make(chan flow.Record), inventory: Inventory{Cluster: "production", Namespace: "shop", Policies: []Policy{}}}
	dns, prometheus := c.addWorkload("kube-system", "Deployment/coredns", 2), c.addWorkload("monitoring", "StatefulSet/prometheus", 1)
	known := map[string]flow.Endpoint{"envoy": c.addWorkload("ingress", "DaemonSet/envoy", 3)}
	party := func(name string) flow.Endpoint {
		if strings.Contains(name, ".") {
			return flow.Endpoint{Address: netip.MustParseAddr("192.0.2.80"), Domain: name}
		}
		if _, exists := known[name]; !exists {
			known[name] = c.addWorkload("shop", "Deployment/"+name, 1+len(name)%3)
			c.pastFlows = append(c.pastFlows, allowedFlow(known[name], dns, 53), allowedFlow(prometheus, known[name], 9090))
		}
		return known[name]
	}
	for _, text := range connections {
		var from, to string
		var port uint16
		_, _ = fmt.Sscan(strings.NewReplacer("!", "", ">", " ", ":", " ").Replace(text), &from, &to, &port)
		r := allowedFlow(party(from), party(to), port)
		if text[0] == '!' {
			r = asDenied(r, flow.Decision{Tier: "NetworkPolicy", IsolatedBy: []string{"shop/default-deny"}})
		}
		c.pastFlows = append(c.pastFlows, r)
	}
	return c
}

// truncatedNames lists the names on the map that do not fit into their boxes.
const truncatedNames = `[...document.querySelectorAll(".item span")].filter((e) => e.scrollWidth > e.clientWidth).map((e) => e.textContent).join()`

// checkApplicationMap checks that the map uses the window, fits into it, and shows ports.
func (b *browser) checkApplicationMap(what string) {
	b.T.Helper()
	b.checkLinesAvoidBoxes(what)
	b.Expect(what+": the boxes span most of the window", `(() => {
		const boxes = [...document.querySelectorAll(".item")].map((e) => e.getBoundingClientRect());
		return Math.max(...boxes.map((r) => r.right)) - Math.min(...boxes.map((r) => r.left)) > 0.8 * innerWidth;
	})()`, "true")
	b.Expect(what+": the map fits and has ports", `document.querySelector(".area").scrollHeight <= document.querySelector(".area").clientHeight && !!document.querySelector(".ports")`, "true")
}

func testMapOf15Workloads(t *testing.T, b *browser) {
	connections := strings.Fields(`envoy>web:8080 envoy>admin:8080 web>catalog:3550 web>cart:7070 web>checkout:5050 web>search:8080 admin>catalog:3550
		admin>orders:8080 checkout>cart:7070 checkout>orders:8080 checkout>payment:50051 checkout>queue:4222 cart>redis:6379 catalog>postgres:5432
		orders>postgres:5432 search>opensearch:9200 indexer>opensearch:9200 indexer>catalog:3550 mailer>queue:4222 payment>pay.example.com:443
		mailer>smtp.example.com:587 report>postgres:5432 !search>postgres:5432`)
	c := applicationCluster(connections...)
	openPage(t, b, c, 1360, 800)
	b.Await(fmt.Sprint(lineCount, " === ", len(connections)))
	b.Expect("ports of postgres", `document.querySelector("[data-item$='/postgres'] .ports").textContent`, "5432")
	b.Expect("folded boxes", boxNames+`.match(/coredns|prometheus/)`, "<nil>")
	b.Expect("truncated names", truncatedNames, "")
	b.checkApplicationMap("15 workloads")

	pooled := allowedFlow(c.pastFlows[len(c.pastFlows)-1].Source, c.pastFlows[2].Destination, 8081)
	pooled.Open = true
	c.liveFlows <- pooled
	b.Await(fmt.Sprint(lineCount, " === ", len(connections)+1))
	b.Eval(`document.querySelector("#unfolded").click()`)
	b.Await(fmt.Sprint(lineCount, " === ", len(connections)+1+2*15))
	b.checkLinesAvoidBoxes("with DNS and monitoring")
	b.PressKeys("3")
	b.Expect("an open connection is listed as a new flow", mainText+`.includes("8081")`, "false")
	b.CheckNoPageErrors()
}

// testMapOf50Workloads uses five tiers of ten workloads, in which each workload calls up to two of the next tier.
func testMapOf50Workloads(t *testing.T, b *browser) {
	random, tiers := rand.New(rand.NewPCG(1, 1)), []string{"web", "api", "service", "worker", "store"}
	connections := []string{"envoy>web-0:8080"}
	for tier, name := range tiers[1:] {
		for i := range 10 {
			for _, server := range []int{i, random.IntN(10)} {
				connections = append(connections, fmt.Sprintf("%s-%d>%s-%d:%d", tiers[tier], i, name, server, 8080+tier))
			}
		}
	}
	openPage(t, b, applicationCluster(connections...), 1440, 900)
	b.Await(`document.querySelectorAll(".item").length === 51`)
	b.checkApplicationMap("50 workloads")
	b.CheckNoPageErrors()
}
