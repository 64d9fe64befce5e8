//go:build browser

package ui

import (
	"context"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"
)

// TestPageWorksInBrowser runs all browser tests in one Chromium, because starting it takes longer than any of them.
func TestPageWorksInBrowser(t *testing.T) {
	b := startBrowser(t)
	t.Run("a person with a keyboard finds out why something is denied", func(t *testing.T) { b.t = t; testKeyboardNavigation(t, b) })
	t.Run("15 workloads", func(t *testing.T) { b.t = t; testMapOf15Workloads(t, b) })
	t.Run("50 workloads", func(t *testing.T) { b.t = t; testMapOf50Workloads(t, b) })
	t.Run("500 workloads", func(t *testing.T) { b.t = t; testManyWorkloads(t, b) })
	t.Run("summarized mesh", func(t *testing.T) { b.t = t; testSummarizedMesh(t, b) })
	t.Run("lines avoid unrelated boxes", func(t *testing.T) { b.t = t; testLinesAvoidBoxes(t, b) })
	t.Run("live records move no box", func(t *testing.T) { b.t = t; testMapIsStable(t, b) })
	t.Run("namespace and time range", func(t *testing.T) { b.t = t; testScope(t, b) })
	t.Run("IP families are separate", func(t *testing.T) { b.t = t; testIPFamilies(t, b) })
	t.Run("tables split no word", func(t *testing.T) { b.t = t; testTablesSplitNoWord(t, b) })
	t.Run("access to one namespace", func(t *testing.T) { b.t = t; testNamespaceUser(t, b) })
	if *adminURL != "" {
		t.Run("pictures", func(t *testing.T) { b.t = t; takePictures(t, b) })
	}
	b.t = t
}

func testSummarizedMesh(t *testing.T, b *browser) {
	c := shopCluster()
	c.summarized = true
	openPage(t, b, c, 1360, 800)
	b.pressKeys("4")
	b.await(`document.querySelectorAll(".summaries tbody tr").length === 3 && !document.querySelector(".matrix")`)
	b.await(`document.querySelector(".summaries tbody tr:last-child").textContent.includes("node-32/20▲ 1")`)
	b.eval(`document.querySelectorAll(".summaries button")[2].click()`)
	b.await(`document.querySelectorAll(".matrix td.odd").length === 1 && document.querySelectorAll(".matrix td.good").length === 1`)
	b.eval(`document.querySelectorAll(".summaries button")[0].click()`)
	b.await(`document.querySelector(".summaries .error")?.textContent === "timed out" && !document.querySelector(".matrix")`)
	b.eval(`document.querySelectorAll(".summaries button")[0].click()`)
	b.await(`!document.querySelector(".summaries .error")`)
}

// openPage serves the UI for c, and opens it in a window of the given size.
func openPage(t *testing.T, b *browser, c *fakeCluster, width, height int) {
	t.Helper()
	b.resize(width, height)
	servePage(t, b, c)
	b.await(`document.querySelectorAll(".item").length > 0 && document.querySelector(".line")`)
}

// servePage serves the UI for c until the test ends, and navigates to it.
func servePage(t *testing.T, b *browser, c *fakeCluster) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s, ended := New(c), make(chan error)
	ctx, cancel := context.WithCancel(context.Background())
	go func() { ended <- s.Serve(ctx, l) }()
	t.Cleanup(func() {
		// Navigate away before stopping the server, or the page would log a connection error.
		b.call("Page.navigate", map[string]any{"url": "about:blank"}, nil)
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	b.setColorScheme("light")
	b.call("Page.navigate", map[string]any{"url": s.URL(l.Addr())}, nil)
}

func testKeyboardNavigation(t *testing.T, b *browser) {
	c := shopCluster()
	openPage(t, b, c, 1360, 800)
	b.expect("workloads", `document.querySelectorAll(".item").length`, "18")
	b.expect("denied lines", `document.querySelectorAll(".line.denied").length`, "3")
	b.expect("lines that a policy in audit mode would deny", `document.querySelectorAll(".line.audited").length`, "1")
	b.expect("a pod count has no cross", `/^\(\d+\)$/.test(document.querySelector(".item small:not(.ports)").textContent)`, "true")
	b.checkLinesAvoidBoxes("shop")

	b.pressKeys("/", "p", "o", "s", "t", "g", "r", "e", "s")
	b.await(`document.querySelectorAll(".line").length === 3`)
	b.expect("denied lines of postgres", `document.querySelectorAll(".line.denied").length`, "1")
	b.pressKeys("Escape")
	b.await(`document.activeElement === document.body && document.querySelectorAll(".line").length > 4`)

	b.eval(`document.querySelector("[data-item='shop|Deployment/search']").focus()`)
	b.pressKeys("ArrowRight")
	b.expect("ArrowRight focuses another workload", `document.activeElement.dataset.item !== "shop|Deployment/search" && !!document.activeElement.dataset.item`, "true")
	b.pressKeys("ArrowLeft", "Enter")
	b.await(`document.querySelector("aside h3")`)
	b.pressKeys("Escape")
	b.await(`!document.querySelector("aside")`)

	b.eval(`document.querySelector("[data-item='shop|Deployment/search']").click()`)
	b.await(`document.querySelector("aside h2").textContent === "search" && document.querySelectorAll("aside table tr").length === 2`)
	b.eval(`document.querySelector("aside .sign.denied").closest("button").click()`)
	b.await(`document.querySelectorAll(".way li").length === 5 && document.querySelector(".copied pre")`)
	b.expect("title of the trace", `document.querySelector("aside h2").textContent`, c.podsWithPrefix("shop/search")[0]+" → data/postgres-0:5432/TCP")
	b.eval(`document.activeElement.blur()`)
	b.setColorScheme("dark")
	b.expect("background in the dark scheme", `getComputedStyle(document.body).backgroundColor`, "rgb(16, 21, 27)")
	b.pressKeys("Escape")
	b.await(`document.querySelector("aside h2").textContent === "search"`)
	b.pressKeys("Escape")
	b.await(`!document.querySelector("aside") && document.querySelectorAll(".line").length > 4`)
	b.pressKeys("t")
	b.expect("background after toggling the theme", `getComputedStyle(document.body).backgroundColor`, "rgb(244, 246, 248)")

	b.eval(`document.querySelector(".line.denied .touch").dispatchEvent(new MouseEvent("click", { bubbles: true }))`)
	b.await(`document.querySelector("aside .way")`)
	b.pressKeys("Escape", "2")
	b.await(`document.querySelectorAll("main.denied table:not(.audited) tbody tr").length === 3`)
	b.expect("what would be denied", `document.querySelector("main.denied .audited tbody").textContent.includes("denied at ingress: no rule of shop/default-deny allows it")`, "true")
	b.eval(`document.querySelector("main.denied .audited button").click()`)
	b.await(`document.querySelectorAll("main.try section li").length === 3 && document.querySelector("#manifests").value.includes("for what shop/Deployment/api does: ingress")`)
	const timesShown = `document.querySelector("main.try").innerText.split("9 times").length - 1`
	b.expect("copies of a result", timesShown, "1")
	b.eval(`document.querySelector("main.try summary").click()`)
	b.expect("copies of a result after opening all changes", timesShown, "2")
	b.pressKeys("3")
	c.liveFlows <- allowedFlow(c.pastFlows[4].Source, c.pastFlows[4].Destination, 8081)
	b.await(`document.querySelector("main.flows tbody tr").textContent.includes("8081")`)
	b.pressKeys("4")
	b.await(`document.querySelectorAll(".matrix td.odd").length === 1 && document.querySelector(".trouble")`)
	b.expect("the problem names its nodes", `document.querySelector(".trouble").textContent.includes("Seen on node-1, node-2.")`, "true")
	b.pressKeys("5")
	b.await(`document.querySelectorAll(".policies button").length === 3`)
	b.eval(`document.querySelectorAll(".policies button")[1].click()`)
	b.await(`document.querySelectorAll("article .rules li").length === 2 && document.querySelector("article .sign.denied")`)

	b.eval(`document.querySelector("article .sign.denied").closest("button").click()`)
	b.await(`document.querySelector(".copied")`)
	b.eval(`[...document.querySelectorAll("aside button")].at(-1).click()`)
	b.await(`document.querySelectorAll("main.try section li").length === 3 && document.querySelector("#manifests").value.includes("postgres-from-shop-search-5432")`)
	b.expect("a test namespace disappears with its pods", `import("./model.js").then(({ Model }) => {
		const m = new Model(), end = { namespace: "test", pod: "a" }, sizes = () => [m.items.size, m.edges.size, m.records.length].join("");
		m.inventory({ pods: [{ namespace: "test", name: "a" }], hiddenWhenEmpty: "^test$" });
		m.take([{ source: end, destination: end, verdict: "denied" }]);
		const during = sizes();
		m.inventory({ pods: [], hiddenWhenEmpty: "^test$" });
		return during + " " + sizes();
	})`, "111 000")
	b.expect("controls without a name", `[...document.querySelectorAll("button, input, select")].filter((e) => !(e.ariaLabel || e.textContent.trim())).length`, "0")
	b.checkNoPageErrors()
}

// testManyWorkloads checks that a map of 500 workloads is readable, and that two cores can render it at 30 frames per
// second during live flows, scrolling and mouse movement. It measures CPU time, because wall-clock time depends on the
// machine's load.
func testManyWorkloads(t *testing.T, b *browser) {
	c := largeCluster(500)
	openPage(t, b, c, 1920, 1080)
	b.await(`document.querySelectorAll(".item").length === 500`)
	if size, err := strconv.ParseFloat(strings.TrimSuffix(b.eval(`getComputedStyle(document.querySelector(".item")).fontSize`), "px"), 64); err != nil || size < 11 {
		t.Errorf("got font size %v px (%v), want at least 11", size, err)
	}
	if got := b.eval(`document.querySelector(".area").scrollWidth <= innerWidth`); got != "true" {
		t.Error("the map is wider than the window")
	}
	b.await(`document.querySelectorAll(".line.denied").length === 10 && document.querySelectorAll(".between").length > 100`)
	b.checkLinesAvoidBoxes("500 workloads")
	b.eval(`document.querySelectorAll(".item")[247].focus()`)
	b.await(`document.querySelector(".focused")`)
	b.checkLinesAvoidBoxes("one of 500 workloads")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	go func() {
		for i := 0; ctx.Err() == nil; i++ {
			time.Sleep(2 * time.Millisecond)
			select {
			case c.liveFlows <- allowedFlow(c.pastFlows[i%len(c.pastFlows)].Source, c.pastFlows[i%len(c.pastFlows)].Destination, 8080):
			case <-ctx.Done():
			}
		}
	}()
	const frames = 90
	before := b.cpuSeconds()
	b.eval(`new Promise((done) => {
		const area = document.querySelector(".area"), items = document.querySelectorAll(".item");
		let n = 0;
		const next = () => {
			area.scrollTop = 4 * (n % 60);
			if (n % 10 === 0) items[n].dispatchEvent(new MouseEvent("mouseover", { bubbles: true }));
			++n < ` + strconv.Itoa(frames) + ` ? requestAnimationFrame(next) : done();
		};
		requestAnimationFrame(next);
	})`)
	perFrame := (b.cpuSeconds() - before) / frames
	t.Logf("%.1f ms of CPU time per frame", perFrame*1000)
	if perFrame > 2.0/30 {
		t.Errorf("got %.1f ms of CPU time per frame, want at most 67 (two cores at 30 frames per second)", perFrame*1000)
	}
	b.checkNoPageErrors()
}

// cpuSeconds returns the total CPU time of all the browser's processes.
func (b *browser) cpuSeconds() (sum float64) {
	b.t.Helper()
	var all struct{ ProcessInfo []struct{ CPUTime float64 } }
	b.call("SystemInfo.getProcessInfo", nil, &all)
	for _, p := range all.ProcessInfo {
		sum += p.CPUTime
	}
	return sum
}
