//go:build browser

package ui

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/kithnet/kith/policy/flow"
)

const (
	noticeText = `document.querySelector(".notices").textContent`
	liveText   = `document.querySelector(".live").textContent`
	deniedRows = `[...document.querySelectorAll(".current tbody tr")]`
)

func testNotices(t *testing.T, b *browser) {
	c := shopCluster()
	openPage(t, b, c, 1360, 800)
	b.Expect("a healthy cluster", liveText+" + "+noticeText, "live")
	since := time.Now().Add(-time.Second)
	c.change(func() {
		c.sources.APIServerOutage, c.inventoryErr = &Outage{Since: since, Cause: "connection refused"}, errors.New("list pods: connection refused")
	})
	b.Await(liveText + ` === "not connected"`)
	for _, tab := range []string{"5", "1", "2", "3", "4", "6"} {
		b.PressKeys(tab)
		b.Expect("notice on tab "+tab, `/^Cannot read from the API server since .*`+since.Format(":04:05")+`: connection refused\. The page may show old data\.$/.test(`+noticeText+`)`, "true")
	}
	c.change(func() {
		c.sources, c.inventoryErr = Sources{SilentNodes: []Outage{{Node: "node-3", Since: since, Cause: "timed out"}}}, nil
	})
	b.Await(liveText + ` === "incomplete"`)
	b.Filter("port:1")
	for _, tab := range []string{"1", "3", "4", "5", "6", "2"} {
		b.PressKeys(tab)
		b.Expect("notice on tab "+tab, `/^No records from node-3.*timed out$/.test(`+noticeText+`)`, "true")
	}
	b.Await(mainText + `.includes("some records are missing")`)
	c.change(func() { c.sources = Sources{IsLoading: true, PendingNodes: []string{"node-3"}} })
	b.Await(mainText + ` === "Reading the records …" && ` + liveText + ` === "loading"`)
	c.change(func() { c.sources = Sources{} })
	b.Await(mainText + `.startsWith("No recorded denials") && ` + liveText + " + " + noticeText + ` === "live"`)
	b.ForgetPageErrors() // the browser logs each failed request
}

func testDetailsAreCurrent(t *testing.T, b *browser) {
	c := shopCluster()
	openPage(t, b, c, 1360, 800)
	b.Eval(`document.querySelector("[data-item='shop|Deployment/search']").click()`)
	b.Await(`document.querySelectorAll("aside table tr").length === 2`)
	c.change(func() {
		deleted := c.podsWithPrefix("shop/search")[0]
		c.inventory.Pods = slices.DeleteFunc(slices.Clone(c.inventory.Pods), func(p Pod) bool { return p.Namespace+"/"+p.Name == deleted })
		c.inventory.Policies = []Policy{{Name: "shop/trial", Audit: true, Subjects: c.podsWithPrefix("shop/search")}}
	})
	b.Await(`document.querySelectorAll("aside table tr").length === 1 && document.querySelector("aside").textContent.includes("shop/trial in audit mode")`)
	b.CheckNoPageErrors()
}

func testFilter(t *testing.T, b *browser) {
	openPage(t, b, shopCluster(), 1360, 800)
	for filter, want := range map[string]string{"ingress": "4", "ns:ingress to:shop": "2", "port:5432/TCP": "3", "deploy/search": "2"} {
		b.Filter(filter)
		b.Expect("lines of "+filter, lineCount, want)
	}
	b.Filter("colour:red")
	b.Expect("an unknown term", lineCount+` + document.querySelector(".notices.filter").textContent.slice(0, 24)`, "0colour:red: unknown term")
	b.PressKeys("5")
	b.Filter("policy:postgres port:80")
	b.Expect("policies", `[...document.querySelectorAll(".policies button span")].map((e) => e.firstChild.data).join()`, "data/postgres")
	b.Expect("the ignored term", `document.querySelector(".notices.filter").textContent.startsWith("port:80: ignored")`, "true")
	b.CheckNoPageErrors()
}

func testDeniedIsSteady(t *testing.T, b *browser) {
	c := shopCluster()
	openPage(t, b, c, 1360, 800)
	b.PressKeys("2")
	const layout = deniedRows + `.map((row) => row.cells[2].textContent + JSON.stringify(row.querySelector("button").getBoundingClientRect())).join()`
	before := b.Eval(layout)
	oldest := c.pastFlows[20]
	oldest.Time, oldest.Count = time.Now(), 1000
	c.liveFlows <- oldest
	b.Await(mainText + `.includes("1010")`)
	b.Expect("rows after a repeat", layout, before)

	b.Call("Input.dispatchMouseEvent", map[string]any{"type": "mouseMoved", "x": 50, "y": 180}, nil)
	b.Await(`document.querySelector(".current tr:hover")`)
	b.Eval(`new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))`)
	c.liveFlows <- asDenied(allowedFlow(oldest.Source, oldest.Destination, 81), flow.Decision{})
	b.Await(mainText + `.includes("The list has changed")`)
	b.Eval(deniedRows + `[0].querySelector("button").click()`)
	b.Await(`document.querySelector("aside .way")`)
	b.Expect("rows under the pointer, beside a trace", layout, before)
	b.Expect("covered buttons", `[...document.querySelectorAll("main button")].filter((e) => {
		const r = e.getBoundingClientRect();
		return document.elementFromPoint(r.right - 4, r.top + r.height / 2) !== e;
	}).length`, "0")
	b.Call("Input.dispatchMouseEvent", map[string]any{"type": "mouseMoved", "x": 5, "y": 5}, nil)
	b.Await(deniedRows + `.length === 4`)

	c.liveFlows <- allowedFlow(oldest.Source, oldest.Destination, 81)
	b.Await(deniedRows + `.length === 3 && document.querySelectorAll(".earlier tbody tr").length === 1`)
	b.CheckNoPageErrors()
}

func testDeniedHoldsNoEmptyList(t *testing.T, b *browser) {
	c := shopCluster()
	openPage(t, b, c, 1360, 800)
	b.PressKeys("2")
	b.Call("Input.dispatchMouseEvent", map[string]any{"type": "mouseMoved", "x": 50, "y": 180}, nil)
	b.Await(`document.querySelector(".current tr:hover")`)
	b.Filter("port:81")
	b.Await(mainText + `.startsWith("No recorded denials")`)
	c.liveFlows <- asDenied(allowedFlow(c.pastFlows[4].Source, c.pastFlows[4].Destination, 81), flow.Decision{})
	b.Await(deniedRows + `.length === 1`)
	b.Call("Input.dispatchMouseEvent", map[string]any{"type": "mouseMoved", "x": 5, "y": 5}, nil)
	b.CheckNoPageErrors()
}

// testHangingServer simulates a suspended kith ui, or an SSH tunnel that has died.
func testHangingServer(t *testing.T, b *browser) {
	c := shopCluster()
	openPage(t, b, c, 1360, 800)
	c.change(func() { b.Await(liveText + ` === "not connected" && ` + noticeText + `.includes("old data")`) })
	b.Await(liveText + " + " + noticeText + ` === "live"`)
	b.CheckNoPageErrors()
}

func testCutLists(t *testing.T, b *browser) {
	c := shopCluster()
	for port := range uint16(400) {
		c.pastFlows = append(c.pastFlows, asDenied(allowedFlow(c.pastFlows[4].Source, c.pastFlows[4].Destination, 1000+port), flow.Decision{}))
	}
	openPage(t, b, c, 1360, 800)
	b.PressKeys("3")
	b.Expect("Flows", `/complete only after .*\d\d:\d\d/.test(document.querySelector(".cut").textContent)`, "true")
	b.PressKeys("2")
	b.Expect("Denied", deniedRows+`.length + " " + /begins after .*\d\d:\d\d/.test(document.querySelector(".cut").textContent)`, "300 true")
	b.Eval(`document.querySelector(".cut button").click()`)
	b.Await(deniedRows + `.length === 403 && !document.querySelector(".cut")`)
	b.CheckNoPageErrors()
}

func testFinishedJob(t *testing.T, b *browser) {
	c := shopCluster()
	job := flow.Endpoint{Address: c.pastFlows[4].Source.Address, Owner: &flow.Owner{Namespace: "data", Pod: "backup-x7k2q", Workload: "Job/backup"}}
	c.pastFlows = append(c.pastFlows, asDenied(allowedFlow(job, c.pastFlows[10].Destination, 5432), flow.Decision{IsolatedBy: []string{"data/postgres"}}))
	openPage(t, b, c, 1360, 800)
	b.PressKeys("2")
	b.Eval(deniedRows + `.find((row) => row.textContent.includes("backup")).querySelector("button").click()`)
	b.Await(`/was denied at ingress.*no rule of data\/postgres allows it.*recorded verdict.*# for Job\/backup/s.test(document.querySelector("aside")?.textContent)`)
	b.CheckNoPageErrors()
}

func testEditedDryRun(t *testing.T, b *browser) {
	openPage(t, b, shopCluster(), 1360, 800)
	b.PressKeys("6")
	write := func(text string) {
		b.Eval(fmt.Sprintf(`Object.assign(document.querySelector("#manifests"), {value: %q}).dispatchEvent(new Event("input"))`, text))
	}
	const isOutdated = mainText + `.includes("out of date")`
	write("kind: NetworkPolicy")
	b.Eval(`document.querySelector("main .tools button").click()`)
	b.Await(mainText + `.includes("Would be denied")`)
	b.Expect("a new result", isOutdated, "false")
	write("kind: NetworkPolicy # edited")
	b.Expect("after an edit", isOutdated, "true")
	write("kind: NetworkPolicy")
	b.Expect("after undoing the edit", isOutdated, "false")
	b.CheckNoPageErrors()
}

func testPhone(t *testing.T, b *browser) {
	openPage(t, b, shopCluster(), 390, 800)
	// The map and the matrix of the mesh scroll within their own frames.
	const tooWide = `[...document.querySelectorAll("#page *:not(.area *, .wide *, dialog *)")].filter((e) => e.getBoundingClientRect().right > 390.5).map((e) => e.localName + "." + e.className).slice(0, 5).join()`
	for _, tab := range []string{"1", "3", "4", "5", "6", "2"} {
		b.PressKeys(tab)
		b.Await(`document.querySelector("main :is(.item, tbody tr, .policies button, textarea)")`)
		if tab == "5" {
			b.Eval(`document.querySelector(".policies button").click()`)
		}
		b.Expect("elements beyond the screen on tab "+tab, tooWide, "")
	}
	b.Eval(deniedRows + `[0].querySelector("button").click()`)
	b.Await(`document.querySelector("aside .way")`)
	b.Expect("elements beyond the screen beside a trace", tooWide, "")
	b.Expect("the trace covers the list", `document.querySelector("aside").getBoundingClientRect().top < document.querySelector("main").getBoundingClientRect().bottom`, "false")
	b.CheckNoPageErrors()
}
