package input

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/kithnet/kith/identity"
	"github.com/kithnet/kith/policy"
	"github.com/kithnet/kith/policy/diff"
	"github.com/kithnet/kith/policy/flow"
	"github.com/kithnet/kith/policy/suggest"
)

const sampleRecord = `{"time":"2026-05-06T07:08:09Z","end":"egress","verdict":"allowed","protocol":"TCP",` +
	`"source":{"address":"10.0.0.1","namespace":"a","pod":"p","labels":{"app":"p"}},"destination":{"address":"10.0.0.2","port":80},"count":2}` + "\n"

func TestReadNormalizesWindowsEncodings(t *testing.T) {
	const windows, want = "\ufeffé😀\r\n\ufeffb\r\n", "é😀\nb\n"
	var little, big []byte
	for _, unit := range utf16.Encode([]rune(windows)) {
		little, big = binary.LittleEndian.AppendUint16(little, unit), binary.BigEndian.AppendUint16(big, unit)
	}
	for _, text := range []string{want, windows, string(little), string(big)} {
		if got, err := Read("f", strings.NewReader(text), MaxFlows); err != nil || string(got) != want {
			t.Errorf("%q: got %q, %v", text, got, err)
		}
	}
}

// A file that ends in the middle of a comment would otherwise be valid YAML, without the rules after the comment.
func TestReadRefusesTruncatedUTF16(t *testing.T) {
	for _, text := range []string{"\xff\xfe#\x00a", "\xfe\xff\x00#\x00"} {
		if got, err := Read("f", strings.NewReader(text), MaxFlows); err == nil || !strings.HasPrefix(err.Error(), "f ends in") {
			t.Errorf("%q: got %q, %v, want an error that names the file", text, got, err)
		}
	}
}

func TestReadFileStopsAtSizeLimit(t *testing.T) {
	if _, err := ReadFile("/dev/zero", 1<<20); err == nil || err.Error() != "/dev/zero exceeds the limit of 1 MiB" {
		t.Errorf("got %v, want a size limit error", err)
	}
}

func parseText(text string) ([]flow.Record, error) {
	return parseFlows(newTextReader("f", strings.NewReader(text), MaxFlows))
}

func TestFlowsShareEqualOwnersAndDecisions(t *testing.T) {
	record := strings.Replace(sampleRecord, `"count"`, `"reason":"r","rule":0,"count"`, 1)
	other := strings.NewReplacer(`"app":"p"`, `"app":"q"`, `"rule":0`, `"rule":1`).Replace(record)
	all, err := parseText(record + record + other)
	if err != nil || len(all) != 3 {
		t.Fatalf("got %d records and the error %v, want 3 records", len(all), err)
	}
	if all[0].Source.Owner != all[1].Source.Owner || all[0].Decision != all[1].Decision {
		t.Error("two equal records have their own Owner or Decision")
	}
	if got := fmt.Sprint(all[1].Source.Labels, *all[1].Rule, all[2].Source.Labels, *all[2].Rule); got != "map[app:p] 0 map[app:q] 1" {
		t.Errorf("got the labels and rules %s, want those of the text", got)
	}
}

func TestFlowsStopReadingAtTheFirstError(t *testing.T) {
	const validLines = 1000
	valid := strings.Repeat(sampleRecord, validLines)
	source := strings.NewReader(valid + "\r\n{}\n" + valid)
	_, err := parseFlows(newTextReader("f", source, MaxFlows))
	if want := fmt.Sprintf("f:%d: source.address", validLines+2); err == nil || !strings.HasPrefix(err.Error(), want) {
		t.Errorf("got the error %v, want %s", err, want)
	}
	if source.Len() < len(valid)/2 {
		t.Errorf("%d bytes are unread, want most of the %d after the error", source.Len(), len(valid))
	}
}

func TestFlowsStopAtSizeLimit(t *testing.T) {
	_, err := parseFlows(newTextReader("f", strings.NewReader(strings.Repeat(sampleRecord, 10_000)), 1<<20))
	if want := "read flows: f exceeds the limit of 1 MiB"; err == nil || err.Error() != want {
		t.Errorf("got the error %v, want %s", err, want)
	}
}

func TestFlowParseErrorsIncludeLineAndCause(t *testing.T) {
	for text, want := range map[string]string{
		sampleRecord + "\n" + sampleRecord[:40] + "\n" + sampleRecord: "f:3: the flow record is truncated",
		sampleRecord + sampleRecord[:40]:                              "f:2: the flow record is truncated",
		"[" + sampleRecord + "]":                                      "f:1: expected one JSON object",
		sampleRecord + `{"kind": "Pod"}`:                              "f:2: source.address or destination.address is missing",
		strings.Replace(sampleRecord, ":80", `:"80"`, 1):              `f:1: field "destination.port" of the flow record cannot be a JSON string`,
		strings.Replace(sampleRecord, "T07", " 07", 1):                "f:1: invalid time",
		strings.Replace(sampleRecord, "allowed", "DROPPED", 1):        `f:1: verdict is "DROPPED"`,
	} {
		if _, err := parseText(text); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%s: error %v, want %s", text, err, want)
		}
	}
	if all, err := parseText(strings.ReplaceAll(sampleRecord+sampleRecord, ",", ",\n  ")); err != nil || len(all) != 2 {
		t.Errorf("indented records: %v, %v", all, err)
	}
}

// FuzzFlows checks that every parse error has a line number, and that the commands can evaluate any accepted input.
func FuzzFlows(f *testing.F) {
	for _, seed := range []string{sampleRecord + sampleRecord, sampleRecord[:50], `{"lost":1}`, "\xff\xfe{\x00}\x00"} {
		f.Add([]byte(seed))
	}
	located := regexp.MustCompile(`^f:[1-9]\d*: `)
	c := policy.Cluster{Namespaces: []identity.Namespace{{Name: "a"}}}
	f.Fuzz(func(t *testing.T, data []byte) {
		text, err := Read("f", bytes.NewReader(data), MaxFlows)
		if err != nil {
			t.Fatal(err)
		}
		records, err := parseText(string(text))
		if err != nil && !located.MatchString(err.Error()) {
			t.Fatalf("error without a line: %v", err)
		}
		diff.CompareExisting(c, c, diff.ByCause).LineUsage(diff.EvaluateRecords(c, c, records))
		_, _ = suggest.Suggest(suggest.Request{Cluster: c, Records: records, Targets: []suggest.Target{{Namespace: "a"}}, Directions: []policy.Direction{policy.Ingress, policy.Egress}})
	})
}
