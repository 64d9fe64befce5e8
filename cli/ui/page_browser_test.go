//go:build browser

package ui

import (
	"context"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/internal/kithtest/chromium"
)

// browser adds checks of the map to a Chromium.
type browser struct{ *chromium.Browser }

// TestPageWorksInBrowser runs all browser tests in one Chromium, because starting it takes longer than any of them.
func TestPageWorksInBrowser(t *testing.T) {
	b := &browser{chromium.Start(t)}
	t.Run("a person with a keyboard finds out why something is denied", func(t *testing.T) { b.T = t; testKeyboardNavigation(t, b) })
	t.Run("15 workloads", func(t *testing.T) { b.T = t; testMapOf15Workloads(t, b) })
	t.Run("50 workloads", func(t *testing.T) { b.T = t; testMapOf50Workloads(t, b) })
	t.Run("500 workloads", func(t *testing.T) { b.T = t; testManyWorkloads(t, b) })
	t.Run("summarized mesh", func(t *testing.T) { b.T = t; testSummarizedMesh(t, b) })
	t.Run("lines avoid unrelated boxes", func(t *testing.T) { b.T = t; testLinesAvoidBoxes(t, b) })
	t.Run("live records move no box", func(t *testing.T) { b.T = t; testMapIsStable(t, b) })
	t.Run("namespace and time range", func(t *testing.T) { b.T = t; testScope(t, b) })
	t.Run("IP families are separate", func(t *testing.T) { b.T = t; testIPFamilies(t, b) })
	t.Run("tables split no word", func(t *testing.T) { b.T = t; testTablesSplitNoWord(t, b) })
	t.Run("access to one namespace", func(t *testing.T) { b.T = t; testNamespaceUser(t, b) })
	t.Run("notices of silent sources", func(t *testing.T) { b.T = t; testNotices(t, b) })
	t.Run("current details", func(t *testing.T) { b.T = t; testDetailsAreCurrent(t, b) })
	t.Run("filter", func(t *testing.T) { b.T = t; testFilter(t, b) })
	t.Run("rows of Denied are steady", func(t *testing.T) { b.T = t; testDeniedIsSteady(t, b) })
	t.Run("Denied holds no empty list", func(t *testing.T) { b.T = t; testDeniedHoldsNoEmptyList(t, b) })
	t.Run("hanging server", func(t *testing.T) { b.T = t; testHangingServer(t, b) })
	t.Run("cut lists", func(t *testing.T) { b.T = t; testCutLists(t, b) })
	t.Run("finished Job", func(t *testing.T) { b.T = t; testFinishedJob(t, b) })
	t.Run("edited dry run", func(t *testing.T) { b.T = t; testEditedDryRun(t, b) })
	t.Run("phone", func(t *testing.T) { b.T = t; testPhone(t, b) })
	if *adminURL != "" {
		t.Run("pictures", func(t *testing.T) { b.T = t; takePictures(t, b) })
	}
	b.T = t
}

func testSummarizedMesh(t *testing.T, b *browser) {
	c := shopCluster()
	c.summarized = true
	openPage(t, b, c, 1360, 800)
	b.PressKeys("4")
	b.Await(`document.querySelectorAll(".summaries tbody tr").length === 3 && !document.querySelector(".matrix")`)
	b.Await(`document.querySelector(".summaries tbody tr:last-child").textContent.includes("node-32/20▲ 1")`)
	b.Eval(`document.querySelectorAll(".summaries button")[2].click()`)
	b.Await(`document.querySelectorAll(".matrix td.odd").length === 1 && document.querySelectorAll(".matrix td.good").length === 1`)
	b.Eval(`document.querySelectorAll(".summaries button")[0].click()`)
	b.Await(`document.querySelector(".summaries .error")?.textContent === "timed out" && !document.querySelector(".matrix")`)
	b.Eval(`document.querySelectorAll(".summaries button")[0].click()`)
	b.Await(`!document.querySelector(".summaries .error")`)
}

// openPage serves the UI for c, and opens it in a window of the given size.
func openPage(t *testing.T, b *browser, c *fakeCluster, width, height int) {
	t.Helper()
	b.Resize(width, height)
	servePage(t, b, c)
	b.Await(`document.querySelector(".line") && document.querySelector(".live").textContent !== "loading"`)
}

// servePage serves the UI for c until the test ends, and navigates to it.
func servePage(t *testing.T, b *browser, c *fakeCluster) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	c.sources.IsLoading = true
	s, ended := New(c), make(chan error)
	ctx, cancel := context.WithCancel(context.Background())
	go func() { ended <- s.Serve(ctx, l) }()
	t.Cleanup(func() {
		// Navigate away before stopping the server, or the page would log a connection error.
		b.Call("Page.navigate", map[string]any{"url": "about:blank"}, nil)
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	b.SetColorScheme("light")
	b.Call("Page.navigate", map[string]any{"url": s.URL(l.Addr())}, nil)
}

func testKeyboardNavigation(t *testing.T, b *browser) {
	c := shopCluster()
	openPage(t, b, c, 1360, 800)
	b.Expect("workloads", `document.querySelectorAll(".item").length`, "18")
	b.Expect("denied lines", `document.querySelectorAll(".line.denied").length`, "3")
	b.Expect("lines that a policy in audit mode would deny", `document.querySelectorAll(".line.audited").length`, "1")
	b.Expect("a pod count has no cross", `/^\(\d+\)$/.test(document.querySelector(".item small:not(.ports)").textContent)`, "true")
	b.checkLinesAvoidBoxes("shop")

	b.PressKeys("/", "p", "o", "s", "t", "g", "r", "e", "s")
	b.Await(`document.querySelectorAll(".line").length === 3`)
	b.Expect("denied lines of postgres", `document.querySelectorAll(".line.denied").length`, "1")
	b.PressKeys("Escape")
	b.Await(`document.activeElement === document.body && document.querySelectorAll(".line").length > 4`)

	b.Eval(`document.querySelector("[data-item='shop|Deployment/search']").focus()`)
	b.PressKeys("ArrowRight")
	b.Expect("ArrowRight focuses another workload", `document.activeElement.dataset.item !== "shop|Deployment/search" && !!document.activeElement.dataset.item`, "true")
	b.PressKeys("ArrowLeft", "Enter")
	b.Await(`document.querySelector("aside h3")`)
	b.PressKeys("Escape")
	b.Await(`!document.querySelector("aside")`)

	b.Eval(`document.querySelector("[data-item='shop|Deployment/search']").click()`)
	b.Await(`document.querySelector("aside h2").textContent === "search" && document.querySelectorAll("aside table tr").length === 2`)
	b.Eval(`document.querySelector("aside .sign.denied").closest("button").click()`)
	b.Await(`document.querySelectorAll(".way li").length === 5 && document.querySelector(".copied pre")`)
	b.Expect("title of the trace", `document.querySelector("aside h2").textContent`, c.podsWithPrefix("shop/search")[0]+" → data/postgres-0:5432/TCP")
	b.Eval(`document.activeElement.blur()`)
	b.SetColorScheme("dark")
	b.Expect("background in the dark scheme", `getComputedStyle(document.body).backgroundColor`, "rgb(16, 21, 27)")
	b.PressKeys("Escape")
	b.Await(`document.querySelector("aside h2").textContent === "search"`)
	b.PressKeys("Escape")
	b.Await(`!document.querySelector("aside") && document.querySelectorAll(".line").length > 4`)
	b.PressKeys("t")
	b.Expect("background after toggling the theme", `getComputedStyle(document.body).backgroundColor`, "rgb(244, 246, 248)")

	b.Eval(`document.querySelector(".line.denied .touch").dispatchEvent(new MouseEvent("click", { bubbles: true }))`)
	b.Await(`document.querySelector("aside .way")`)
	b.PressKeys("Escape", "2")
	b.Await(`document.querySelectorAll("main.denied .current tbody tr").length === 3`)
	b.Expect("what would be denied", `document.querySelector("main.denied .audited tbody").textContent.includes("denied at ingress: no rule of shop/default-deny allows it")`, "true")
	b.Eval(`document.querySelector("main.denied .audited button").click()`)
	b.Await(`document.querySelectorAll("main.try section li").length === 3 && document.querySelector("#manifests").value.includes("for what shop/Deployment/api does: ingress")`)
	const timesShown = `document.querySelector("main.try").innerText.split("9 times").length - 1`
	b.Expect("copies of a result", timesShown, "1")
	b.Eval(`document.querySelector("main.try summary").click()`)
	b.Expect("copies of a result after opening all changes", timesShown, "2")
	b.PressKeys("3")
	c.liveFlows <- allowedFlow(c.pastFlows[4].Source, c.pastFlows[4].Destination, 8081)
	b.Await(`document.querySelector("main.flows tbody tr").textContent.includes("8081")`)
	b.PressKeys("4")
	b.Await(`document.querySelectorAll(".matrix td.odd").length === 1 && document.querySelector(".trouble")`)
	b.Expect("the problem names its nodes", `document.querySelector(".trouble").textContent.includes("Seen on node-1, node-2.")`, "true")
	b.PressKeys("5")
	b.Await(`document.querySelectorAll(".policies button").length === 3`)
	b.Eval(`document.querySelectorAll(".policies button")[1].click()`)
	b.Await(`document.querySelectorAll("article .rules li").length === 2 && document.querySelector("article .sign.denied")`)

	b.Eval(`document.querySelector("article .sign.denied").closest("button").click()`)
	b.Await(`document.querySelector(".copied")`)
	b.Eval(`[...document.querySelectorAll("aside button")].at(-1).click()`)
	b.Await(`document.querySelectorAll("main.try section li").length === 3 && document.querySelector("#manifests").value.includes("postgres-from-shop-search-5432")`)
	b.Expect("controls without a name", `[...document.querySelectorAll("button, input, select")].filter((e) => !(e.ariaLabel || e.textContent.trim())).length`, "0")
	b.CheckNoPageErrors()
}

// testManyWorkloads checks that a map of 500 workloads is readable, and that two cores can render it at 30 frames per
// second during live flows, scrolling and mouse movement. It measures CPU time, because wall-clock time depends on the
// machine's load.
func testManyWorkloads(t *testing.T, b *browser) {
	c := largeCluster(500)
	openPage(t, b, c, 1920, 1080)
	b.Await(`document.querySelectorAll(".item").length === 500`)
	if size, err := strconv.ParseFloat(strings.TrimSuffix(b.Eval(`getComputedStyle(document.querySelector(".item")).fontSize`), "px"), 64); err != nil || size < 11 {
		t.Errorf("got font size %v px (%v), want at least 11", size, err)
	}
	if got := b.Eval(`document.querySelector(".area").scrollWidth <= innerWidth`); got != "true" {
		t.Error("the map is wider than the window")
	}
	b.Await(`document.querySelectorAll(".line.denied").length === 10 && document.querySelectorAll(".between").length > 100`)
	b.checkLinesAvoidBoxes("500 workloads")
	b.Eval(`document.querySelectorAll(".item")[247].focus()`)
	b.Await(`document.querySelector(".focused")`)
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
	b.Eval(`new Promise((done) => {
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
	b.CheckNoPageErrors()
}

// cpuSeconds returns the total CPU time of all the browser's processes.
func (b *browser) cpuSeconds() (sum float64) {
	b.T.Helper()
	var all struct{ ProcessInfo []struct{ CPUTime float64 } }
	b.Call("SystemInfo.getProcessInfo", nil, &all)
	for _, p := range all.ProcessInfo {
		sum += p.CPUTime
	}
	return sum
}
