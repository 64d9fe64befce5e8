//go:build e2e

package webui

import (
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/kithnet/kith/e2e/internal/chromium"
	"github.com/kithnet/kith/e2e/internal/fixture"
	"github.com/kithnet/kith/e2e/internal/nsenter"
)

const closedPort = `{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy, metadata: {name: no-telnet}, spec: {tier: Admin, priority: 10,
  subject: {namespaces: {matchLabels: {kubernetes.io/metadata.name: ingress}}},
  egress: [{action: Deny, to: [{namespaces: {}}], protocols: [{tcp: {destinationPort: {number: 23}}}]}]}}`

// testAgainstTop starts the UI long after a few connections, and after 20,000 later records.
func testAgainstTop(c *fixture.Cluster) {
	createNamespace(c, "ingress")
	createNamespace(c, "data")
	client, busy := startPod(c, "ingress", "client", 0), startPod(c, "ingress", "busy", 1)
	db, cache := startPod(c, "data", "db", 1), startPod(c, "data", "cache", 2)
	c.MustApply(closedPort + "\n---\n" + denyAll("data", "matchLabels: {app: db}", "Ingress"))
	client.awaitVerdict(c, db.ips[0], 5432, false)
	client.awaitVerdict(c, cache.ips[0], 23, false)
	for family := range 2 {
		client.dial(c, db.ips[family], 5432)
		client.dial(c, cache.ips[family], 23)
		client.dial(c, cache.ips[family], 6379)
	}
	// An agent stores the first connection to a port at once, and its repeats every five seconds.
	flood := func(from pod, ip string, ports int) {
		c.Must(nsenter.Path(from.netns, func() error {
			for port := range ports {
				conn, err := net.Dial("udp", net.JoinHostPort(ip, strconv.Itoa(10000+port)))
				if err != nil {
					return err
				}
				_, _ = conn.Write([]byte{0}) // nothing listens
				_ = conn.Close()
				time.Sleep(3 * time.Millisecond)
			}
			return nil
		}))
	}
	c.Await("20,000 records", func() error {
		flood(busy, cache.ips[0], 300)
		flood(cache, client.ips[1], 300)
		flood(client, db.ips[0], 200)
		flood(db, busy.ips[1], 300)
		records, err := c.KithOutput("flows", "-o", "json")
		if n := strings.Count(records, "\n"); err != nil || n < 20_000 {
			return fmt.Errorf("got %d records (%v)", n, err)
		}
		return nil
	})
	b := openUI(c)
	b.Choose("range", "3600")
	for filter, flags := range map[string]string{
		"ingress": "-n ingress", "ns:data port:5432/TCP": "-n data --port 5432 --protocol TCP", "policy:no-telnet": "--policy no-telnet", "from:app=client to:data/db": "--from app=client --to data/db",
	} {
		b.Filter(filter)
		compareWithTop(c, b, filter, flags)
	}
	b.Filter("deploy/serch")
	b.Expect("an unknown name", `document.querySelector(".notices.filter").textContent.startsWith("deploy/serch: there is no")`, "true")
	b.CheckNoPageErrors()
}

// compareWithTop compares the rows of Denied, and the lines and ports of the map, with `kith flows top`.
func compareWithTop(c *fixture.Cluster, b *chromium.Browser, filter, flags string) {
	type total struct {
		Source, Destination, Protocol, Decision string
		IPv6                                    bool
	}
	var totals []total
	for _, verdict := range []string{"allowed", "denied"} {
		text, err := c.KithOutput(strings.Fields("flows top --limit 0 -o json --verdict " + verdict + " " + flags)...)
		c.Must(err)
		var some []total
		c.Must(json.Unmarshal([]byte(text), &some))
		totals = append(totals, some...)
	}
	denials, lines, ports := map[string]bool{}, map[string]bool{}, map[string]bool{}
	for _, total := range totals {
		server, port, _ := strings.Cut(strings.Replace(total.Destination, "/Pod/", "/", 1), ":")
		client := strings.Replace(total.Source, "/Pod/", "/", 1)
		if port += "/" + total.Protocol; port[0] == '/' {
			port = total.Protocol + " scan" // the history merges the attempts on many ports
		}
		lines[client+" "+server], ports[server+" "+strings.TrimSuffix(port, "/TCP")] = true, true
		if total.IPv6 {
			port += "/IPv6"
		}
		if strings.HasPrefix(total.Decision, "denied") {
			denials[client+" "+server+" "+port] = true
		}
	}
	if len(denials) == 0 {
		c.T.Fatalf("kith flows top %s: got no denial in %v", flags, totals)
	}
	compare := func(what, expression string, want map[string]bool) {
		got := strings.Split(b.Eval(`[...new Set(`+expression+`)].map((text) => text.replaceAll("|Pod/", "/")).sort().join("\n")`), "\n")
		if diff := cmp.Diff(slices.Sorted(maps.Keys(want)), got); diff != "" {
			c.T.Errorf("%s with the filter %q (-top +page):\n%s", what, filter, diff)
		}
		c.T.Logf("%s with the filter %q: %d", what, filter, len(got))
	}
	b.PressKeys("1")
	b.Await(`document.querySelector(".line")`)
	compare("lines", `[...document.querySelectorAll(".line")].map((e) => e.dataset.from + " " + e.dataset.to)`, lines)
	compare("ports", `[...document.querySelectorAll(".item .ports")].flatMap((e) => e.textContent.split(", ").map((port) => e.parentElement.dataset.item + " " + port))`, ports)
	b.PressKeys("2")
	compare("denials", deniedRows+`.map((row) => [2, 3, 4].map((i) => row.cells[i].firstChild.textContent).join(" "))`, denials)
}
