package main

import (
	"bytes"
	"io"
)

// prefixWriter writes complete lines with a prefix, so that the output of concurrent stages can be told apart. It is
// not safe for concurrent use.
type prefixWriter struct {
	out         io.Writer
	prefix      string
	partialLine []byte // input after the last newline
}

func (w *prefixWriter) Write(p []byte) (int, error) {
	w.partialLine = append(w.partialLine, p...)
	whole := bytes.LastIndexByte(w.partialLine, '\n') + 1
	if whole == 0 {
		return len(p), nil
	}
	var out []byte
	for line := range bytes.Lines(w.partialLine[:whole]) {
		out = append(append(out, w.prefix...), line...)
	}
	w.partialLine = append(w.partialLine[:0], w.partialLine[whole:]...)
	_, err := w.out.Write(out)
	return len(p), err
}

// flush writes any incomplete last line.
func (w *prefixWriter) flush() {
	if len(w.partialLine) > 0 {
		_, _ = w.Write([]byte{'\n'})
	}
}
