//go:build browser

package ui

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/kithnet/kith/policy/flow"
)

// checkLinesAvoidBoxes measures the rendered map. A line must start and end at its own boxes, stay on the map, and keep
// two pixels from all other workloads and namespaces, and from the namespaces' titles.
func (b *browser) checkLinesAvoidBoxes(what string) {
	b.T.Helper()
	b.Expect(what+": misplaced lines", `(() => {
		const origin = document.querySelector(".lines").getBoundingClientRect(), faults = [];
		const boxOf = (e, name, inset = 0) => {
			const r = e.getBoundingClientRect();
			return { name, left: r.left - origin.left + inset, right: r.right - origin.left - inset, top: r.top - origin.top + inset, bottom: r.bottom - origin.top - inset };
		};
		const titles = [...document.querySelectorAll(".ground h2")], boxes = [
			...[...document.querySelectorAll(".item")].map((e) => boxOf(e, e.dataset.item)),
			...[...document.querySelectorAll(".group")].map((e, i) => boxOf(e, titles[i].textContent)),
			...titles.map((e) => boxOf(e, "title of " + e.textContent, 2)),
		];
		const isNear = (p, box, margin) => p.x > box.left - margin && p.x < box.right + margin && p.y > box.top - margin && p.y < box.bottom + margin;
		// Compute the points from the path data, because getPointAtLength is too slow for hundreds of lines.
		const sample = (d) => {
			const points = [];
			for (const [, command, text] of d.matchAll(/([A-Za-z])([^A-Za-z]*)/g)) {
				const n = text.split(" ").map(Number), { x, y } = points.at(-1) || {};
				if (command === "M") { points.push({ x: n[0], y: n[1] }); continue; }
				const c = { H: [x, y, x, y, n[0], y, n[0], y], C: [x, y, ...n] }[command], steps = Math.ceil(Math.hypot(c[6] - x, c[7] - y) / 6) + 8;
				for (let i = 1; i <= steps; i++) {
					const t = i / steps, s = 1 - t, at = (k) => s * s * s * c[k] + 3 * s * s * t * c[k + 2] + 3 * s * t * t * c[k + 4] + t * t * t * c[k + 6];
					points.push({ x: at(0), y: at(1) });
				}
			}
			return points;
		};
		const lines = document.querySelectorAll(".line, path.between");
		for (const line of lines) {
			const { from, to } = line.dataset, points = sample((line.firstElementChild || line).getAttribute("d"));
			const fault = (text) => faults.push(from + " → " + to + " " + text), ends = [from, to].map((name) => boxes.find((box) => box.name === name));
			if (!isNear(points[0], ends[0], 1) || !isNear(points.at(-1), ends[1], 1)) fault("is detached");
			if (points.some((p) => ends.some((box) => isNear(p, box, -1)))) fault("crosses its own box");
			if (!points.every((p) => p.x >= 0 && p.y >= 0 && p.x <= origin.width && p.y <= origin.height)) fault("leaves the map");
			const own = [from, to].flatMap((name) => [name, name.split("|")[0]]), xs = points.map((p) => p.x), ys = points.map((p) => p.y);
			const [left, right, top, bottom] = [Math.min(...xs) - 2, Math.max(...xs) + 2, Math.min(...ys) - 2, Math.max(...ys) + 2];
			for (const box of boxes) {
				if (box.right < left || box.left > right || box.bottom < top || box.top > bottom || own.includes(box.name)) continue;
				if (points.some((p) => isNear(p, box, 2))) fault("touches " + box.name);
			}
		}
		return lines.length ? faults.slice(0, 5).join("; ") : "there are no lines";
	})()`, "")
}

// graphCluster returns a cluster whose workloads are spread evenly over namespaces, with one flow for each edge. Every
// third flow is denied.
func graphCluster(namespaces, workloads int, edges [][2]int) *fakeCluster {
	c := &fakeCluster{liveFlows: make(chan flow.Record), inventory: Inventory{Cluster: "graph", Policies: []Policy{}}}
	var all []flow.Endpoint
	for i := range workloads {
		all = append(all, c.addWorkload(fmt.Sprint("ns-", i%namespaces), fmt.Sprint("Deployment/app-", i), 1))
	}
	for i, edge := range edges {
		r := allowedFlow(all[edge[0]], all[edge[1]], 80)
		if i%3 == 2 {
			r = asDenied(r, flow.Decision{})
		}
		c.pastFlows = append(c.pastFlows, r)
	}
	return c
}

// randomEdges returns distinct edges, including loops. They are the same on each call.
func randomEdges(workloads, count int) (edges [][2]int) {
	for _, n := range rand.New(rand.NewPCG(1, uint64(workloads))).Perm(workloads * workloads)[:count] {
		edges = append(edges, [2]int{n / workloads, n % workloads})
	}
	return edges
}

func testLinesAvoidBoxes(t *testing.T, b *browser) {
	ring := [][2]int{{0, 1}, {1, 2}, {2, 3}, {3, 4}, {4, 0}, {1, 0}, {3, 1}, {2, 2}}
	for name, c := range map[string]*fakeCluster{
		"a denial that skips the allowed client":        graphCluster(3, 3, [][2]int{{0, 1}, {1, 2}, {0, 2}}),
		"cycles and both directions in one namespace":   graphCluster(1, 5, ring),
		"cycles and both directions between namespaces": graphCluster(5, 5, ring),
		"a complete graph":                              graphCluster(2, 6, randomEdges(6, 36)),
		"wide namespaces":                               graphCluster(3, 150, randomEdges(150, 110)),
	} {
		t.Run(name, func(t *testing.T) {
			b.T = t
			openPage(t, b, c, 1440, 900)
			b.Await(fmt.Sprint(`document.querySelectorAll(".line").length === `, len(c.pastFlows)))
			b.checkLinesAvoidBoxes("wide window")
			b.Resize(600, 500)
			b.Await(`document.querySelector(".ground").offsetWidth <= 600`)
			b.checkLinesAvoidBoxes("narrow window")
		})
	}
	b.T = t
	b.CheckNoPageErrors()
}

// testMapIsStable checks that new connections between existing workloads move no box, and that the focus moves no line.
func testMapIsStable(t *testing.T, b *browser) {
	c := graphCluster(2, 6, [][2]int{{0, 2}, {2, 4}, {4, 1}, {3, 5}, {0, 4}})
	openPage(t, b, c, 1440, 900)
	b.Await(`document.querySelectorAll(".line").length === 5`)
	const boxes = `[...document.querySelectorAll(".item, .group")].map((e) => e.style.cssText).join()`
	before := b.Eval(boxes)
	for _, r := range c.pastFlows {
		c.liveFlows <- allowedFlow(r.Destination, r.Source, 81)
	}
	b.Await(`document.querySelectorAll(".line").length === 10`)
	b.Expect("boxes after new connections", boxes, before)
	const lines = `[...document.querySelectorAll(".line[data-from$='app-2'] .touch")].map((e) => e.getAttribute("d")).join()`
	before = b.Eval(lines)
	b.Eval(`document.querySelector("[data-item$='app-2']").click()`)
	b.Await(`document.querySelectorAll(".line").length === 4`)
	b.Expect("lines of the selected workload", lines, before)
	b.checkLinesAvoidBoxes("after new connections")
}
