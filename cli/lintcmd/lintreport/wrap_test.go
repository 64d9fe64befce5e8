package lintreport

import (
	"strings"
	"testing"
)

func TestWrapKeepsEachWordAndStartsNoLineWithAWorkflowCommand(t *testing.T) {
	text := "  Fix: " + strings.Repeat("one word ", 30) + strings.Repeat("::error \t::error  ", 3) + "end"
	for width := 20; width < 200; width++ {
		got := wrap(text, "    ", width)
		if joined := strings.ReplaceAll(got, "\n    ", " "); joined != text+"\n" {
			t.Fatalf("width %d: got the words %q, want %q", width, joined, text)
		}
		for line := range strings.Lines(got) {
			isTooLong := len(line) > width+1 && !strings.Contains(line, "::")
			if isTooLong || strings.HasPrefix(strings.TrimSpace(line), "::") {
				t.Errorf("width %d: got the line %q", width, line)
			}
		}
	}
}
