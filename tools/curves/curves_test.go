package main

import (
	"encoding/xml"
	"errors"
	"io"
	"os"
	"strings"
	"testing"
)

const sampleBenchmarkOutput = `goos: linux
BenchmarkPolicies/10-2         	     100	  12 ns/op	         2.500 µs/packet	         9.000 µs/connection	       300.0 µs/start
BenchmarkPolicies/1000-2       	     100	  12 ns/op	         2.600 µs/packet	         9.100 µs/connection	       400.0 µs/start
BenchmarkPolicies/5000-2 100 12 ns/op 90.00 µs/packet
BenchmarkAddPeer/10-2          	     100	  12 ns/op	       500.0 apply-µs/op
BenchmarkIdentities/1000-2     	     100	  12 ns/op	         0.200 ms/change	        10.0 MB
BenchmarkIdentities/100000-2   	     100	  12 ns/op	         0.200 ms/change	      1000.0 MB
PASS
goos: linux
BenchmarkSameNode-2   	     200	  17156158 ns/op	         1.231 free-connect-ratio	         1.164 free-echo-ratio	         1.181 free-stream-ratio	     13164 ns/echo-without
BenchmarkSameNode-2 200 1 ns/op 1.300 free-echo-ratio
BenchmarkSameNode-2 200 1 ns/op 1.100 free-echo-ratio
PASS
`

func TestUpdatePageReplacesOnlyMarkedTables(t *testing.T) {
	page, err := os.ReadFile("../../docs/design/benchmarks.md")
	if err != nil {
		t.Fatal(err)
	}
	if same, err := updatePage(string(page), "PASS"); err != nil || same != string(page) {
		t.Errorf("output without results changed the page: %v", err)
	}
	if _, err := updatePage("# Performance", sampleBenchmarkOutput); err == nil {
		t.Error("a page without markers was accepted")
	}
	text, err := updatePage(string(page), "commit: 0123abcd\ncpu: Example\nkernel: Linux 6.1\n"+sampleBenchmarkOutput)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"| | 10 | 1,000 | 100,000 | × 10 |", "| Packet, by policies per pod, µs | 2.5 | 2.6 | | 1.0 |",
		"| Memory, by identities, MB | | 10 | 1000 | 10.0 |", "by peers, ms | 0.50 |",
		"Commit: `0123abcd`.", "CPU: Example. Cores: not recorded. Kernel: Linux 6.1.", "## Large policies",
		"| Without policies | 1.16 (1.10–1.30) | 1.18 | 1.23 |", "| With policies, fast path off | – | – | – |",
	} {
		if !strings.Contains(text, want) {
			t.Errorf("the page lacks %q:\n%s", want, text)
		}
	}
}

func TestChartsAreValidXMLWithOnePointPerResult(t *testing.T) {
	points := 0
	for _, p := range charts() {
		d := xml.NewDecoder(strings.NewReader(p.renderSVG(parseResults(sampleBenchmarkOutput))))
		for {
			token, err := d.Token()
			if errors.Is(err, io.EOF) {
				break
			}
			if err != nil {
				t.Fatalf("%s: %v", p.file, err)
			}
			if e, ok := token.(xml.StartElement); ok && e.Name.Local == "circle" {
				points++
			}
		}
	}
	if want := 3 + 2 + 2 + 1 + 2 + 2; points != want {
		t.Errorf("%d points, want %d", points, want)
	}
}
