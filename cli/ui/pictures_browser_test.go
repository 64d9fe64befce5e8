//go:build browser

package ui

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"
)

var (
	adminURL  = flag.String("admin-url", "", "URL of kith ui on the cluster of e2e/pictures.sh; the test then rewrites the manual's pictures")
	viewerURL = flag.String("viewer-url", "", "URL of kith ui for a user who may only view that cluster's namespace shop")
)

// editedPolicy is the cluster's policy data/postgres, with the client search in place of orders.
const editedPolicy = `apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: postgres
  namespace: data
spec:
  podSelector:
    matchLabels: {app: postgres}
  ingress:
  - from:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: shop}
      podSelector:
        matchExpressions:
        - key: app
          operator: In
          values: [catalog, search] # was [catalog, orders]
    ports:
    - port: 5432
`

// takePictures saves the manual's screenshots. They come from a real cluster, because a fake can show results that Kith
// would never produce. Before each picture, it waits for what the caption describes.
func takePictures(t *testing.T, b *browser) {
	const connections, deniedLines = 12, `document.querySelectorAll(".line.denied").length`
	save := func(name string) {
		t.Helper()
		b.Eval(`document.activeElement.blur(); new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))`)
		b.Expect(name+": truncated names", truncatedNames, "")
		if err := os.WriteFile(filepath.Join("../../docs/pictures", name+".png"), b.Screenshot(), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	b.Resize(1360, 640)
	b.SetColorScheme("dark")
	b.Call("Page.navigate", map[string]any{"url": *adminURL}, nil)
	b.Await(fmt.Sprint(lineCount, " >= ", connections, " && ", deniedLines, ` === 2 && document.querySelector(".line.audited")`))
	save("map-dark")

	b.SetColorScheme("light")
	b.Choose("namespace", "shop")
	b.Await(`document.querySelector(".coverage").textContent.includes("History covers")`)
	save("map-light")

	b.Choose("namespace", "data")
	b.Await(deniedLines + ` === 1`)
	b.Eval(`document.querySelector(".line.denied .touch").dispatchEvent(new MouseEvent("click", { bubbles: true }))`)
	b.Await(`document.querySelector("aside .way") && document.querySelector(".copied pre")`)
	// The window ends below the last hop, so that the panel cuts no box.
	height, err := strconv.Atoi(b.Eval(`Math.ceil(document.querySelector("aside .way").getBoundingClientRect().bottom) + 14`))
	if err != nil {
		t.Fatal(err)
	}
	b.Resize(1360, height)
	b.Eval(`document.querySelector(".area").scrollLeft = document.querySelector("aside").offsetWidth / 2`)
	save("why-light")

	b.Resize(1360, 640)
	b.Choose("namespace", "")
	b.PressKeys("Escape", "4")
	b.Await(`document.querySelectorAll(".matrix td.good").length === 6`)
	save("mesh-light")

	b.PressKeys("6")
	b.Await(`document.querySelector("#manifests")`)
	b.Eval(fmt.Sprintf(`Object.assign(document.querySelector("#manifests"), {value: %q}).dispatchEvent(new Event("input"))`, editedPolicy))
	b.Await(`!document.querySelector("main .tools button").disabled`)
	b.Eval(`document.querySelector("main .tools button").click()`)
	b.Await(`/Would be denied.*orders.*Would be allowed.*search/s.test(` + mainText + `)`)
	save("try-light")

	b.Call("Page.navigate", map[string]any{"url": *viewerURL}, nil)
	b.Await(fmt.Sprint(lineCount, " >= ", connections))
	save("history-light")
	b.CheckNoPageErrors()
}
