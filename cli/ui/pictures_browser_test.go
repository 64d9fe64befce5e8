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
		b.eval(`document.activeElement.blur(); new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))`)
		b.expect(name+": truncated names", truncatedNames, "")
		if err := os.WriteFile(filepath.Join("../../docs/pictures", name+".png"), b.screenshot(), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	b.resize(1360, 640)
	b.setColorScheme("dark")
	b.call("Page.navigate", map[string]any{"url": *adminURL}, nil)
	b.await(fmt.Sprint(lineCount, " >= ", connections, " && ", deniedLines, ` === 2 && document.querySelector(".line.audited")`))
	save("map-dark")

	b.setColorScheme("light")
	b.choose("namespace", "shop")
	b.await(`document.querySelector(".coverage").textContent.includes("History covers")`)
	save("map-light")

	b.choose("namespace", "data")
	b.await(deniedLines + ` === 1`)
	b.eval(`document.querySelector(".line.denied .touch").dispatchEvent(new MouseEvent("click", { bubbles: true }))`)
	b.await(`document.querySelector("aside .way") && document.querySelector(".copied pre")`)
	// The window ends below the last hop, so that the panel cuts no box.
	height, err := strconv.Atoi(b.eval(`Math.ceil(document.querySelector("aside .way").getBoundingClientRect().bottom) + 14`))
	if err != nil {
		t.Fatal(err)
	}
	b.resize(1360, height)
	b.eval(`document.querySelector(".area").scrollLeft = document.querySelector("aside").offsetWidth / 2`)
	save("why-light")

	b.resize(1360, 640)
	b.choose("namespace", "")
	b.pressKeys("Escape", "4")
	b.await(`document.querySelectorAll(".matrix td.good").length === 6`)
	save("mesh-light")

	b.pressKeys("6")
	b.await(`document.querySelector("#manifests")`)
	b.eval(fmt.Sprintf(`Object.assign(document.querySelector("#manifests"), {value: %q}).dispatchEvent(new Event("input"))`, editedPolicy))
	b.await(`!document.querySelector("main .tools button").disabled`)
	b.eval(`document.querySelector("main .tools button").click()`)
	b.await(`/Would be denied.*orders.*Would be allowed.*search/s.test(` + mainText + `)`)
	save("try-light")

	b.call("Page.navigate", map[string]any{"url": *viewerURL}, nil)
	b.await(fmt.Sprint(lineCount, " >= ", connections))
	save("history-light")
	b.checkNoPageErrors()
}
