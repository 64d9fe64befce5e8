package main

import (
	"bytes"
	"fmt"
	"io"
	"strings"
)

// noticeMarker starts a message that the user must see although a stage's output goes only to its log, such as a long
// build ahead or a check that is left out. Package e2e/artifacts uses the same marker.
const noticeMarker = "NOTICE: "

// progressWriter reads the output of a stage. It prints the notices in it, and counts the skipped tests. It is not safe
// for concurrent use.
type progressWriter struct {
	out          io.Writer
	stage        string
	partialLine  []byte // input after the last newline
	skippedTests int
}

func (w *progressWriter) Write(p []byte) (int, error) {
	w.partialLine = append(w.partialLine, p...)
	whole := bytes.LastIndexByte(w.partialLine, '\n') + 1
	for line := range strings.Lines(string(w.partialLine[:whole])) {
		if _, notice, found := strings.Cut(line, noticeMarker); found {
			printProgress(w.out, w.stage, strings.TrimSpace(notice))
		}
		if strings.HasPrefix(strings.TrimSpace(line), "--- SKIP: ") {
			w.skippedTests++
		}
	}
	w.partialLine = append(w.partialLine[:0], w.partialLine[whole:]...)
	return len(p), nil
}

func printProgress(out io.Writer, stage, text string) { fmt.Fprintf(out, "%-20s %s\n", stage, text) }
