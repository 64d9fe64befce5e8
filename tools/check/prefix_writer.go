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

func (m *prefixWriter) Write(p []byte) (int, error) {
	m.partialLine = append(m.partialLine, p...)
	whole := bytes.LastIndexByte(m.partialLine, '\n') + 1
	if whole == 0 {
		return len(p), nil
	}
	var out []byte
	for line := range bytes.Lines(m.partialLine[:whole]) {
		out = append(append(out, m.prefix...), line...)
	}
	m.partialLine = append(m.partialLine[:0], m.partialLine[whole:]...)
	_, err := m.out.Write(out)
	return len(p), err
}

// flush writes any incomplete last line.
func (m *prefixWriter) flush() {
	if len(m.partialLine) > 0 {
		_, _ = m.Write([]byte{'\n'})
	}
}
