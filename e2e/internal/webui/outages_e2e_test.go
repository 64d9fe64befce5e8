//go:build e2e

package webui

import (
	"fmt"
	"regexp"
	"strconv"
	"time"

	"github.com/kithnet/kith/e2e/internal/chromium"
	"github.com/kithnet/kith/e2e/internal/fixture"
)

// outageLength is longer than every timer of kith ui. The longest is the pause between two lists of the open
// connections.
const outageLength = 5 * time.Minute

// checkLastingNotice visits all views in turn for a while. Each must have the notice, whose first submatch stays the same.
func checkLastingNotice(c *fixture.Cluster, b *chromium.Browser, want *regexp.Regexp, length time.Duration) {
	first := ""
	for i, end := 0, time.Now().Add(length); time.Now().Before(end); i++ {
		b.PressKeys(strconv.Itoa(1 + i%6))
		time.Sleep(time.Second)
		got, live := b.Eval(noticeText), b.Eval(liveText)
		match := want.FindStringSubmatch(got)
		if match == nil || live == "live" || i > 0 && match[1] != first {
			c.T.Fatalf("view %d after %d checks: got %q and %q, want %s with the start %s", 1+i%6, i, live, got, want, first)
		}
		first = match[1]
	}
}

// awaitRecovery waits until the page has no notice or error, and shows a new connection.
func awaitRecovery(c *fixture.Cluster, b *chromium.Browser, client, server pod, port int) {
	client.dial(c, server.ips[0], port)
	b.PressKeys("4")
	awaitPage(c, b, liveText+" + "+noticeText+` === "live" && !document.querySelector(".error") && document.querySelector(".matrix")`)
	b.PressKeys("3")
	b.Filter(fmt.Sprint("port:", port))
	awaitPage(c, b, `document.querySelector(".records tbody tr:not(.note)")`)
	b.Filter("")
}

func testAPIServerOutage(c *fixture.Cluster) {
	createNamespace(c, "outage")
	client, server := startPod(c, "outage", "client", 1), startPod(c, "outage", "server", 2)
	b := openUI(c)
	for i, fault := range []struct{ verdict, cause string }{{"reject with tcp reset", "connection (refused|reset)"}, {"drop", "no response|time out"}} {
		// Only this machine loses the API server, so that the control plane keeps its leases.
		const table = "table inet away"
		rule := fmt.Sprintf("add %[1]s; add chain inet away input { type filter hook input priority -300; }; add rule inet away input ip saddr %s tcp dport 6443 %s",
			table, c.MachineAddresses()[0], fault.verdict)
		b.Eval(`window.notices = new Set(), window.watch ??= setInterval(() => notices.add(` + noticeText + `), 50)`)
		c.MustExec(c.NodeName(0), "nft", rule)
		awaitPage(c, b, `/`+fault.cause+`/.test(`+noticeText+`)`)
		client.dial(c, server.ips[0], 7000+i)
		checkLastingNotice(c, b, regexp.MustCompile(`^Cannot read from the API server since ([^a-z]+): [^/]+\. The page may show old data\.$`), outageLength)
		c.MustExec(c.NodeName(0), "nft", "delete "+table)
		awaitRecovery(c, b, client, server, 7010+i)
		b.Expect("notices that blame a node", `[...notices].filter((text) => text.includes("No records from")).join()`, "")
		b.Filter(fmt.Sprint("port:", 7000+i))
		b.Expect("the agents' records of a connection during the outage",
			`[...document.querySelectorAll(".records tbody tr:not(.note)")].filter((row) => !row.textContent.includes("in the history")).length`, "2")
		b.Filter("")
	}
}

func testSilentNode(c *fixture.Cluster) {
	createNamespace(c, "silent")
	client, server := startPod(c, "silent", "client", 1), startPod(c, "silent", "server", 2)
	b, node := openUI(c), c.NodeName(2)
	b.Filter("ns:silent port:1")
	c.Must(c.Disconnect(node))
	awaitPage(c, b, noticeText+`.includes("No records from")`)
	// The test needs the node's pod afterward, which is evicted five minutes after the node has become unreachable.
	checkLastingNotice(c, b, regexp.MustCompile(`^No records from `+node+`: connections may be missing`+node+`, since ([^a-z]+): [^?]+$`), outageLength-30*time.Second)
	b.PressKeys("2")
	b.Expect("Denied", `document.querySelector("main").textContent.includes("some records are missing")`, "true")
	b.PressKeys("4")
	awaitPage(c, b, `document.querySelector(".matrix") && !/https?:|command=/.test(document.body.textContent)`)
	c.Must(c.Reconnect(node))
	client.awaitVerdict(c, server.ips[0], 7020, true)
	awaitRecovery(c, b, client, server, 7021)
}
