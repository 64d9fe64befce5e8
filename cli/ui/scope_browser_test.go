//go:build browser

package ui

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/cli/ui/traffic"
	"github.com/kithnet/kith/policy/flow"
)

// shopHistory returns 12 days of history of the namespace shop in shopCluster.
func shopHistory() History {
	now := time.Now()
	h := History{Since: now.Add(-12 * 24 * time.Hour), Until: now.Add(-20 * time.Minute), PrecisionSeconds: 6 * 3600, Gaps: []HistoryGap{
		{From: now.Add(-50 * time.Hour), Until: now.Add(-49 * time.Hour), Node: "node-2", Cause: "the agent was restarting, down or not recording"},
	}}
	workload := func(namespace, name string) flow.Endpoint {
		return flow.Endpoint{Owner: &flow.Owner{Namespace: namespace, Pod: name, Workload: name}, Summary: &flow.EndpointSummary{}}
	}
	var records []flow.Record
	add := func(hoursAgo int, verdict flow.Verdict, from, to flow.Endpoint, port uint16) {
		to.Port = port
		r := flow.Record{
			Summary: &flow.Summary{First: h.Since}, Time: now.Add(time.Duration(-hoursAgo) * time.Hour), Direction: flow.Egress, Verdict: verdict,
			Protocol: "TCP", Source: from, Destination: to,
		}
		if to.PodNamespace() == "shop" {
			r.Direction = flow.Ingress
		}
		records = append(records, r)
	}
	web, api, cart := workload("shop", "Deployment/web"), workload("shop", "Deployment/api"), workload("shop", "Deployment/cart")
	add(100, flow.Allowed, workload("shop", "CronJob/report"), workload("data", "StatefulSet/postgres"), 5432)
	add(5, flow.Denied, workload("monitoring", "StatefulSet/prometheus"), cart, 9090)
	add(4, flow.Allowed, workload("ingress", "DaemonSet/envoy"), web, 8080)
	add(4, flow.Allowed, web, api, 8080)
	add(3, flow.Allowed, api, cart, 8080)
	add(3, flow.Allowed, api, workload("shop", "Deployment/search"), 8080)
	add(2, flow.Allowed, api, flow.Endpoint{APIServer: true, Summary: &flow.EndpointSummary{Name: "API server"}}, 6443)
	add(2, flow.Allowed, cart, workload("data", "StatefulSet/postgres"), 5432)
	add(1, flow.Allowed, workload("shop", "Deployment/mailer"), flow.Endpoint{Domain: "smtp.example.com", Summary: &flow.EndpointSummary{Name: "smtp.example.com"}}, 587)
	h.Entries = traffic.NewHistory(records)
	return h
}

const (
	lineCount = `document.querySelectorAll(".line").length`
	mainText  = `document.querySelector("main").textContent`
	boxNames  = `[...document.querySelectorAll(".item span")].map((e) => e.textContent).sort().join()`
)

func testScope(t *testing.T, b *browser) {
	c := shopCluster()
	c.histories = map[string]History{"shop": shopHistory()}
	c.pastFlows[8].Time = time.Now().Add(-2 * time.Hour) // checkout → ledger
	openPage(t, b, c, 1360, 800)
	b.Choose("namespace", "payments")
	b.Await(`document.querySelector(".coverage").textContent.includes("payments has no traffic history")`)
	b.Expect("boxes of payments", boxNames, "192.0.2.80,api,checkout,ledger,prometheus")
	b.Expect("lines of payments", lineCount, "4")
	b.Expect("denials of payments", `document.querySelector("nav .count").textContent`, "1")
	b.Choose("range", "3600")
	b.Expect("lines of the last hour", lineCount, "3")
	b.PressKeys("3")
	b.Expect("flows of the last hour", `document.querySelectorAll("tbody tr").length`, "4")

	url := b.Eval(`location.href`)
	b.Call("Page.navigate", map[string]any{"url": "about:blank"}, nil)
	b.Call("Page.navigate", map[string]any{"url": url}, nil)
	b.Await(`document.querySelectorAll("tbody tr").length === 4`)
	b.Expect("scope after a reload", `[...document.querySelectorAll("select")].map((e) => e.value).join()`, "payments,3600")

	b.PressKeys("1")
	b.Choose("namespace", "shop")
	b.Await(`document.querySelector("[data-item='control plane|API server']")`)
	b.Expect("a live and a stored connection are one line", `document.querySelectorAll(".line[data-from$='/web'][data-to$='/api']").length`, "1")
	b.Expect("live and stored denials", `document.querySelectorAll(".line.denied").length`, "3")
	b.checkLinesAvoidBoxes("live records and history")
	b.Choose("namespace", "")
	b.Expect("boxes of all namespaces", `document.querySelectorAll(".item").length`, "18")
	b.CheckNoPageErrors()
}

// namespaceUserCluster returns shopCluster as a user with access to only the namespace shop sees it.
func namespaceUserCluster() *fakeCluster {
	c := shopCluster()
	c.pastFlows, c.histories = nil, map[string]History{"shop": shopHistory()}
	c.inventory = Inventory{
		Cluster: "production", Namespace: "shop", Namespaces: []string{"shop"}, Policies: []Policy{},
		Pods:               slices.DeleteFunc(c.inventory.Pods, func(p Pod) bool { return p.Namespace != "shop" }),
		MissingPermissions: []string{"ClusterNetworkPolicies"},
		NoLiveFlows:        "Live flows need access to the agents.",
	}
	return c
}

func testNamespaceUser(t *testing.T, b *browser) {
	c := namespaceUserCluster()
	openPage(t, b, c, 1360, 800)
	b.Expect("boxes", boxNames, "API server,api,cart,envoy,mailer,postgres,prometheus,report,search,smtp.example.com,web")
	b.Expect("namespaces", `[...document.querySelectorAll("#namespace option")].map((e) => e.textContent).join()`, "shop")
	b.Expect("coverage", `/^History covers .+ to .+1 gap.+on node-2: the agent was restarting/s.test(document.querySelector(".coverage").textContent)`, "true")
	b.checkLinesAvoidBoxes("history")
	b.Choose("range", "300")
	b.Expect("lines that may have recurred in the last 5 minutes", lineCount, "8")
	b.Expect("gaps in the last 5 minutes", `document.querySelectorAll(".coverage details").length`, "0")
	b.Eval(`document.querySelector("[data-item$='/prometheus']").click()`)
	b.Expect("a peer in another namespace", `/may not list/.test(document.querySelector("aside").textContent) && !/not restricted/.test(document.body.textContent)`, "true")
	b.Eval(`document.querySelector("aside button.row").click()`)
	b.Await(`document.querySelector("aside .way") && document.querySelector("aside h2").textContent.endsWith("→ shop/Deployment/cart:9090/TCP")`)
	b.PressKeys("Escape", "Escape", "4")
	b.Await(mainText + `.includes("unknown: missing RBAC permission")`)
	b.PressKeys("5")
	b.Await(mainText + `.includes("Not read: ClusterNetworkPolicies") && !` + mainText + `.includes("all traffic is allowed")`)

	t.Run("without a history", func(t *testing.T) {
		b.T = t
		c := namespaceUserCluster()
		c.histories = nil
		servePage(t, b, c)
		b.Await(`document.querySelector(".coverage [role=alert]")?.textContent.includes("Traffic is unknown")`)
		for _, tab := range []string{"2", "3"} {
			b.PressKeys(tab)
			b.Expect("tab "+tab, mainText+`.includes("Unknown, because there is no history")`, "true")
		}
	})
	b.T = t
	b.CheckNoPageErrors()
}

// testTablesSplitNoWord checks that no time, header or word spans two lines, and that no text overlaps the next cell.
func testTablesSplitNoWord(t *testing.T, b *browser) {
	c := shopCluster()
	long := c.addWorkload("customer-analytics-pipeline-production-eu-central", "Deployment/realtime-recommendation-feature-extractor-canary", 1)
	unbroken := c.addWorkload(strings.Repeat("n", 63), "StatefulSet/"+strings.Repeat("w", 52), 1)
	denial := asDenied(allowedFlow(long, unbroken, 65535), flow.Decision{IsolatedBy: []string{long.Namespace + "/default-deny-all-ingress-and-egress"}})
	denial.Time, denial.Count = denial.Time.Add(-48*time.Hour), 123456
	c.pastFlows = append([]flow.Record{denial}, c.pastFlows...)
	c.pastFlows[len(c.pastFlows)-2].ServiceName = "data/postgres"
	openPage(t, b, c, 1440, 900)
	const faults = `[...document.querySelectorAll("main th, main td")].flatMap((cell) => {
		const texts = document.createTreeWalker(cell, NodeFilter.SHOW_TEXT), range = new Range(), faults = [];
		const unit = cell.matches("thead th, td:first-child") ? /\S.*/g : /[A-Za-z0-9]+/g;
		for (let text; (text = texts.nextNode()); ) {
			for (const word of text.data.matchAll(unit)) {
				range.setStart(text, word.index);
				range.setEnd(text, word.index + word[0].length);
				const parts = [...range.getClientRects()];
				if (parts.some((part) => part.top !== parts[0].top)) faults.push("split: " + word[0]);
				const overflows = parts.some((part) => part.right > cell.getBoundingClientRect().right + 1);
				if (overflows && (word[0].length < 50 || getComputedStyle(cell).textOverflow !== "ellipsis")) faults.push("too wide: " + word[0]);
			}
		}
		return faults;
	}).join()`
	for _, width := range []int{1440, 1024, 700} {
		b.Resize(width, 900)
		for _, tab := range []string{"2", "4", "3"} {
			b.PressKeys(tab)
			b.Await(`document.querySelector("main tbody tr")`)
			b.Expect(fmt.Sprintf("tab %s at %d px", tab, width), faults, "")
		}
		b.Expect(fmt.Sprintf("Flows scrolls sideways at %d px", width), `document.querySelector("main").scrollWidth > innerWidth`, fmt.Sprint(width < 1024))
		b.Expect(fmt.Sprintf("the header fits in %d px", width), `document.documentElement.scrollWidth <= innerWidth`, "true")
	}
	b.Expect("Service name", mainText+`.includes("via Service data/postgres")`, "true")
	b.CheckNoPageErrors()
}

// testIPFamilies checks that an allowed IPv4 connection does not hide an earlier denial over IPv6, and that the denial
// replaces the history's entry.
func testIPFamilies(t *testing.T, b *browser) {
	c := &fakeCluster{liveFlows: make(chan flow.Record), histories: map[string]History{"shop": shopHistory()}}
	c.inventory.Policies = []Policy{}
	ipv4 := allowedFlow(c.addWorkload("monitoring", "StatefulSet/prometheus", 1), c.addWorkload("shop", "Deployment/cart", 1), 9090)
	ipv6 := asDenied(ipv4, flow.Decision{Policy: "ipv4-only"})
	ipv6.Source.Address, ipv6.Destination.Address = netip.MustParseAddr("fd00::1"), netip.MustParseAddr("fd00::2")
	ipv6.Time, ipv4.Time = time.Now().Add(-time.Minute), time.Now()
	for _, records := range [][]flow.Record{{ipv6, ipv4}, {ipv6}} {
		c := &fakeCluster{liveFlows: c.liveFlows, histories: c.histories, inventory: c.inventory, pastFlows: records}
		openPage(t, b, c, 1360, 800)
		b.Choose("namespace", "shop")
		b.Await(boxNames + `.includes("report")`)
		b.PressKeys("2")
		b.Expect("denied ports", `[...document.querySelectorAll("tbody td:nth-child(5)")].map((e) => e.textContent).join()`, "9090/TCP/IPv6")
		b.PressKeys("3")
		b.Await(mainText + `.includes("9090/TCP/IPv6")`)
	}
}
