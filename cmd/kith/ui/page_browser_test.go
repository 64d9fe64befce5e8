//go:build browser

package ui

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/kithnet/kith/kithtest"
)

// TestPageWorksInBrowser runs all browser tests in one Chromium, because starting it takes longer than any of them.
func TestPage(t *testing.T) {
	b := startBrowser(t)
	t.Run("a person with a keyboard finds out why something is denied", func(t *testing.T) { b.t = t; keyboard(t, b) })
	t.Run("500 workloads", func(t *testing.T) { b.t = t; manyWorkloads(t, b) })
	t.Run("summarized mesh", func(t *testing.T) { b.t = t; summarizedMesh(t, b) })
	b.t = t
}

func summarizedMesh(t *testing.T, b *browser) {
	c := shop()
	c.summarized = true
	open(t, b, c, 1360, 800)
	b.press("4")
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
func open(t *testing.T, b *browser, c *town, width, height int) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	s, ended := New(c), make(chan error)
	ctx, cancel := context.WithCancel(context.Background())
	go func() { ended <- s.Serve(ctx, l) }()
	t.Cleanup(func() {
		// leave first, or the page logs an error when the server stops
		b.call("Page.navigate", map[string]any{"url": "about:blank"}, nil)
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
	b.call("Emulation.setDeviceMetricsOverride", map[string]any{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false}, nil)
	b.scheme("light")
	b.call("Page.navigate", map[string]any{"url": s.URL(l.Addr())}, nil)
	b.await(`document.querySelector(".live.on") && document.querySelectorAll(".item").length > 0 && document.querySelector(".lines path")`)
}

// saveScreenshot checks that a screenshot is not blank. With -update, it also writes it to docs/pictures.
func keep(t *testing.T, name string, png []byte) {
	t.Helper()
	if len(png) < 10_000 {
		t.Errorf("%s: a picture of %d bytes shows nothing", name, len(png))
	}
	if kithtest.Updating() {
		if err := os.WriteFile(filepath.Join("../../../docs/pictures", name+".png"), png, 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

func keyboard(t *testing.T, b *browser) {
	c := shop()
	open(t, b, c, 1360, 800)
	expect := func(what, expression, want string) {
		t.Helper()
		if got := b.eval(expression); got != want {
			t.Errorf("%s: %s, want %s", what, got, want)
		}
	}
	expect("workloads", `document.querySelectorAll(".item").length`, "18")
	expect("denied lines", `document.querySelectorAll(".line.denied").length`, "3")
	expect("lines that a policy in audit mode would deny", `document.querySelectorAll(".line.audited").length`, "1")
	keep(t, "map-light", b.picture())

	b.press("/", "p", "o", "s", "t", "g", "r", "e", "s")
	b.await(`document.querySelectorAll(".line").length === 4`)
	expect("denied lines of postgres", `document.querySelectorAll(".line.denied").length`, "1")
	b.press("Escape")
	b.await(`document.activeElement === document.body && document.querySelectorAll(".line").length > 4`)

	b.eval(`document.querySelector("[data-item='shop|Deployment/search']").focus()`)
	b.press("ArrowRight")
	expect("the next to the right is another", `document.activeElement.dataset.item !== "shop|Deployment/search" && !!document.activeElement.dataset.item`, "true")
	b.press("ArrowLeft", "Enter")
	b.await(`document.querySelector("aside h3")`)
	b.press("Escape")
	b.await(`!document.querySelector("aside")`)

	b.eval(`document.querySelector("[data-item='shop|Deployment/search']").click()`)
	b.await(`document.querySelector("aside h2").textContent === "search" && document.querySelectorAll("aside table tr").length === 2`)
	b.eval(`document.querySelector("aside .sign.denied").closest("button").click()`)
	b.await(`document.querySelectorAll(".way li").length === 5 && document.querySelector(".copied pre")`)
	expect("it asks about", `document.querySelector("aside h2").textContent`, c.pods("shop/search")[0]+" → data/postgres-0:5432/TCP")
	b.eval(`document.activeElement.blur()`)
	keep(t, "why-light", b.picture())
	b.scheme("dark")
	expect("the ground is dark", `getComputedStyle(document.body).backgroundColor`, "rgb(16, 21, 27)")
	b.press("Escape")
	b.await(`document.querySelector("aside h2").textContent === "search"`)
	b.press("Escape")
	b.await(`!document.querySelector("aside") && document.querySelectorAll(".line").length > 4`)
	keep(t, "map-dark", b.picture())
	b.press("t")
	expect("the person wants light", `getComputedStyle(document.body).backgroundColor`, "rgb(244, 246, 248)")

	b.eval(`document.querySelector(".line.denied .touch").dispatchEvent(new MouseEvent("click", { bubbles: true }))`)
	b.await(`document.querySelector("aside .way")`)
	b.press("Escape", "2")
	b.await(`document.querySelectorAll("main.denied table:not(.audited) tbody tr").length === 3`)
	expect("what would be denied", `document.querySelector("main.denied .audited tbody").textContent.includes("denied at ingress: no rule of shop/default-deny allows it")`, "true")
	b.eval(`document.querySelector("main.denied .audited button").click()`)
	b.await(`document.querySelectorAll("main.try section li").length === 3 && document.querySelector("#manifests").value.includes("for what shop/Deployment/api does: ingress")`)
	b.press("3")
	c.live <- connect(c.before[4].Source, c.before[4].Destination, 8081)
	b.await(`document.querySelector("main.flows tbody tr").textContent.includes("8081")`)
	b.press("4")
	b.await(`document.querySelectorAll(".matrix td.odd").length === 1 && document.querySelector(".trouble")`)
	expect("the problem names its nodes", `document.querySelector(".trouble").textContent.includes("Seen on node-1, node-2.")`, "true")
	keep(t, "mesh-light", b.picture())
	b.press("5")
	b.await(`document.querySelectorAll(".policies button").length === 3`)
	b.eval(`document.querySelectorAll(".policies button")[1].click()`)
	b.await(`document.querySelectorAll("article .rules li").length === 2 && document.querySelector("article .sign.denied")`)

	b.eval(`document.querySelector("article .sign.denied").closest("button").click()`)
	b.await(`document.querySelector(".copied")`)
	b.eval(`[...document.querySelectorAll("aside button")].at(-1).click()`)
	b.await(`document.querySelectorAll("main.try section li").length === 3 && document.querySelector("#manifests").value.includes("postgres-0-from-search")`)
	keep(t, "try-light", b.picture())
	expect("a test namespace disappears with its pods", `import("./model.js").then(({ Model }) => {
		const m = new Model(), end = { namespace: "test", pod: "a" }, sizes = () => [m.items.size, m.edges.size, m.records.length].join("");
		m.inventory({ pods: [{ namespace: "test", name: "a" }], hiddenWhenEmpty: "^test$" });
		m.take([{ source: end, destination: end, verdict: "denied" }]);
		const during = sizes();
		m.inventory({ pods: [], hiddenWhenEmpty: "^test$" });
		return during + " " + sizes();
	})`, "111 000")
	expect("controls without a name", `[...document.querySelectorAll("button, input")].filter((e) => !(e.ariaLabel || e.textContent.trim())).length`, "0")
	b.good()
}

// testManyWorkloads checks that a map of 500 workloads is readable, and that two cores can render it at 30 frames per
// second during live flows, scrolling and mouse movement. It measures CPU time, because wall-clock time depends on the
// machine's load.
func manyWorkloads(t *testing.T, b *browser) {
	c := city(500)
	open(t, b, c, 1920, 1080)
	b.await(`document.querySelectorAll(".item").length === 500`)
	if size, err := strconv.ParseFloat(strings.TrimSuffix(b.eval(`getComputedStyle(document.querySelector(".item")).fontSize`), "px"), 64); err != nil || size < 11 {
		t.Errorf("the letters are %v px high: %v", size, err)
	}
	if got := b.eval(`document.querySelector(".area").scrollWidth <= innerWidth`); got != "true" {
		t.Error("the map is wider than the window")
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	go func() {
		for i := 0; ctx.Err() == nil; i++ {
			time.Sleep(2 * time.Millisecond)
			select {
			case c.live <- connect(c.before[i%len(c.before)].Source, c.before[i%len(c.before)].Destination, 8080):
			case <-ctx.Done():
			}
		}
	}()
	const frames = 90
	before := b.work()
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
	perFrame := (b.work() - before) / frames
	t.Logf("a frame takes %.1f ms of processors", perFrame*1000)
	if perFrame > 2.0/30 {
		t.Errorf("a frame takes %.1f ms of processors: two have 67 for each of 30 frames a second", perFrame*1000)
	}
	b.good()
}

// cpuSeconds returns the total CPU time of all the browser's processes.
func (b *browser) work() (sum float64) {
	b.t.Helper()
	var all struct{ ProcessInfo []struct{ CPUTime float64 } }
	b.call("SystemInfo.getProcessInfo", nil, &all)
	for _, p := range all.ProcessInfo {
		sum += p.CPUTime
	}
	return sum
}
