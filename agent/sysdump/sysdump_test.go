package sysdump

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/kithnet/kith/internal/agentapi"
)

// TestOversizedOrFailingSourcesYieldPartialFiles checks that each file of the inventory keeps the output written before
// the size limit or an error, and explains what is missing. It also checks the limit on the total size.
func TestOversizedOrFailingSourcesYieldPartialFiles(t *testing.T) {
	oversized := strings.Repeat("x", maxPartBytes+1)
	got := collect(t.Context(), []Source{
		{"good", func(_ context.Context, w io.Writer) error { _, err := io.WriteString(w, "all\n"); return err }},
		{"failed", func(_ context.Context, w io.Writer) error {
			_, _ = io.WriteString(w, "half")
			return errors.New("broken")
		}},
		{"large", func(_ context.Context, w io.Writer) error { _, err := io.WriteString(w, oversized); return err }},
		{"careless", func(_ context.Context, w io.Writer) error { _, _ = io.WriteString(w, oversized); return nil }},
		JSON("json", func(context.Context) ([]int, error) { return []int{1}, nil }),
		{"large again", func(_ context.Context, w io.Writer) error { _, err := io.WriteString(w, oversized); return err }},
		JSON("too late", func(context.Context) (string, error) { return "x", nil }),
	}).Files
	total := 0
	for i, want := range []agentapi.InventoryFile{
		{Name: "good", Text: "all\n"}, {Name: "failed", Text: "half", MissingReason: "broken"},
		{Name: "large", Text: oversized[:maxPartBytes], MissingReason: "everything after the first 4096 KiB"},
		{Name: "careless", Text: oversized[:maxPartBytes], MissingReason: "everything after the first 4096 KiB"},
		{Name: "json", Text: "[\n  1\n]\n"},
		{Name: "large again", Text: oversized[:maxPartBytes-16], MissingReason: "everything after the first 4095 KiB"},
		{Name: "too late", MissingReason: "everything after the first 0 KiB"},
	} {
		if got[i] != want {
			t.Errorf("%s: %d bytes, missing %q; want %d, %q", got[i].Name, len(got[i].Text), got[i].MissingReason, len(want.Text), want.MissingReason)
		}
		total += len(got[i].Text)
	}
	if total > maxTotalBytes {
		t.Errorf("got %d bytes, want at most %d", total, maxTotalBytes)
	}
}

// TestInventoryIncludesEveryBuiltInFile checks that each file has either content or an explanation of why it is
// missing. The test does not require root.
func TestInventoryIncludesEveryBuiltInFile(t *testing.T) {
	response := httptest.NewRecorder()
	Handler(slog.New(slog.DiscardHandler), Source{"more", func(context.Context, io.Writer) error { return errors.New("no") }}).
		ServeHTTP(response, httptest.NewRequest("GET", agentapi.InventoryPath, nil))
	var got agentapi.Inventory
	if err := json.Unmarshal(response.Body.Bytes(), &got); err != nil {
		t.Fatal(err)
	}
	want := map[string]string{"links.txt": "lo: device", "settings.txt": "net.ipv4.conf.all.rp_filter = ", "system.txt": "Linux version",
		"goroutines.txt": "sysdump.collect", "routes.txt": "", "neighbours.txt": "neighbours", "counters.txt": "Tcp:"}
	for _, p := range got.Files {
		if p.Text == "" && p.MissingReason == "" || p.MissingReason == "" && !strings.Contains(p.Text, want[p.Name]) {
			t.Errorf("%s lacks %q:\n%s", p.Name, want[p.Name], p.Text)
		}
		delete(want, p.Name)
	}
	if len(want) > 0 {
		t.Errorf("parts are missing: %v", want)
	}
}

func TestExpandBracesYieldsAllCombinations(t *testing.T) {
	want := []string{"conf/a/x", "conf/a/y", "conf/b/x", "conf/b/y"}
	if got := expandBraces("conf/{a,b}/{x,y}"); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
